
-- Continues `portable.lua` from wire level 23: shows tables to `tables.rs`.
local rebuilt, note_inheritor, reset_meter = native.rebuilt, native.note_inheritor, native.reset

-- Reset before each run: the stores between two samples, its jitter, those left, and the last sample's table and key.
local gap, jitter, left, watched, watched_key

function native.reset()
  reset_meter()
  gap, jitter, left, watched, watched_key = 64, 1, 64, nil, nil
end

local function inner(list, name)
  if name == nil or type(list) ~= "table" then
    return list
  end
  return rawget(list, name)
end

-- `next` accepts a removed key until its table is rebuilt. With the jitter, the samples match no loop.
local function sample(index, list)
  gap, jitter = gap < 300 and gap + 1 or gap, jitter * 75 % 65537
  if watched and rawget(watched, watched_key) == nil and not pcall(next, watched, watched_key) then
    rebuilt(watched)
    gap = 2
  end
  left, watched, watched_key = gap + jitter % 8, type(list) == "table" and rawget(list, index) ~= nil and list, index
end

-- As in `meter.lua`. The table of the store is `root[first][second]`.
function key(value, root, first, second)
  local kind, stores = type(value), left - 1
  left = stores
  if stores == 0 then
    sample(value, inner(inner(root, first), second))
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

function globals.setmetatable(list, ...)
  if type(list) ~= "table" then
    refuse_non_table("setmetatable", list)
  end
  note_inheritor(list)
  return setmetatable(list, ...)
end
