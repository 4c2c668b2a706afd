
-- Continues `portable.lua` from wire level 23: samples the work that tables hide inside one instruction.
-- `sampled` keeps nothing alive. It has the table of a store, and for `inheritance.rs` the last that got a metatable.
local sampled, reset_meter = setmetatable(native.sampled, { __mode = "v" }), native.reset
local set_sampling = native.set_sampling

-- Reset before each run: the samples since a rebuild, a random number, the stores until the next sample, the key of the
-- last one, and the last place in `sampled`.
local quiet, jitter, left, watched_key, place

function native.reset()
  reset_meter()
  quiet, jitter, left, watched_key, place, sampled.store = 64, 1, 64, nil, 0, nil
end

local function inner(list, name)
  if name == nil or type(list) ~= "table" then
    return list
  end
  return rawget(list, name)
end

-- Lua rebuilds a table that has no unused slot, also when removals keep its size the same. Until then `next` accepts a
-- removed key. After a rebuild every store is sampled for a while; otherwise few, at gaps that match no loop.
local function sample(index, list)
  local watched = sampled.store
  local is_removed = watched and rawget(watched, watched_key) == nil
  if is_removed and not pcall(next, watched, watched_key) then
    -- This loop is the charge.
    local keys = 0
    for _ in next, watched, #watched > 0 and #watched or nil do
      keys = keys + 1
    end
    quiet, is_removed = keys > 64 and 0 or quiet, false
  end
  quiet, jitter = quiet < 300 and quiet + 1 or quiet, jitter * 75 % 65537
  left = quiet < 16 and 1 or quiet - 15 + jitter % 8
  if not is_removed or quiet >= 16 then
    sampled.store, watched_key = type(list) == "table" and rawget(list, index) ~= nil and list, index
  end
end

-- As in `meter.lua`. The table of the store is `root[first][second]`.
function key(value, root, first, second)
  local kind, stores = type(value), left - 1
  left = stores
  if stores == 0 then
    set_sampling(true)
    sample(value, inner(inner(root, first), second))
    set_sampling(false)
  end
  if kind == "number" then
    if value ~= last_index + 1 and value ~= last_index and (value > 64 or value < 0 or value % 1 ~= 0) then
      note_key(value)
    end
    last_index = value
  elseif kind == "table" or kind == "function" or kind == "userdata" then
    error("a " .. kind .. " cannot be a table key, because replicas would order it differently", 2)
  end
  return value
end

globals.__quorumor_key = key

function globals.rawset(target, index, value)
  if getmetatable(target) == SEALED then
    error(READ_ONLY, 2)
  end
  return rawset(target, key(index, target), value)
end

function globals.setmetatable(...)
  local ok, list = pcall(setmetatable, ...)
  if not ok then
    error((native.gsub(list, "'%?'", "'setmetatable'")), list == "not enough memory" and 0 or 2)
  end
  place = place % 100 + 1
  sampled[place] = list
  return list
end
