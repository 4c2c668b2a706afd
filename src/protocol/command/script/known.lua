-- Expressions that have differed between platforms, or might, each with the text that all must give.
-- A node's self-test hash is a hash of their results and of the memory that they take: see `self_test_hash` in `mod.rs`.
local zero, huge, three, long = 0, math.huge, 3, ("ab"):rep(5000)
local nan, h = zero / zero, 2147483646

local function digits(number)
  return string.format("%.17g", number)
end

return table.concat({
  string.format("%d %x %5i", 2 ^ 53, -1, -2 ^ 31 - 1), --> 9007199254740992 ffffffffffffffff -2147483649
  string.format("%d %d %u", huge, nan, 2 ^ 64), --> -9223372036854775808 -9223372036854775808 0
  string.format("%.0f %.2f %e %g", 2.5, 1.005, 1e100, 1e-5), --> 2 1.00 1.000000e+100 1e-05
  tonumber("ffffffffffff", 16) .. " " .. tonumber("-1", 2), --> 2.8147497671066e+14 1.844674407371e+19
  tonumber("0x1fffffffff") .. " " .. 0xffffffffff, --> 137438953471 1099511627775
  tonumber("0x.8p3") .. tonumber("inf") .. tonumber("1e999") .. tonumber("-nan"), --> 4infinfnan
  digits(tonumber("2.2250738585072011e-308")), --> 2.2250738585072009e-308
  digits(tonumber("9007199254740993.0000000001")), --> 9007199254740994
  1e15 .. " " .. 1e-300 .. " " .. -huge .. " " .. -zero, --> 1e+15 1e-300 -inf -0
  100000000000005 .. " " .. 100000000000015 .. " " .. 5e-324, --> 1e+14 1.0000000000002e+14 4.9406564584125e-324
  nan .. -nan .. tostring(nan) .. tostring(-nan), --> nannannannan
  string.format("%f%s", nan, -nan) .. table.concat({ nan, -nan }), --> nannannannan
  string.len(nan) + string.len(-nan) .. string.sub(nan, 1) .. string.match(-nan, ".*"), --> 6nannan
  ("ab"):gsub(".", { a = nan, b = -nan }) .. ("a"):gsub(".", nan), --> nannannan
  tostring(cmsgpack.pack(nan) == cmsgpack.pack(-nan)), --> true
  "[" .. ("abc"):sub(1, huge) .. "|" .. ("abc"):sub(nan) .. "|" .. ("abc"):sub(huge) .. "]", --> [|abc|abc]
  select("#", ("abc"):byte(1, huge)) .. tostring(pcall(select, huge, 1)), --> 0false
  math.ldexp(1, huge) .. " " .. table.concat({ [0] = "a" }, "", huge, nan), --> 1 a
  digits((h * 1103515245 + 12345) % 2147483647), --> 1043980800
  digits(5.5 % 0.1) .. " " .. digits(-1e18 % three), --> 0 0
  digits(10 ^ -three) .. " " .. digits(three ^ 0.1) .. " " .. digits(-2 ^ -three ^ 2), --> 0.001 1.1161231740339044 -0.001953125
  digits(math.sin(1e22)) .. " " .. digits(math.tan(11)) .. " " .. digits(math.cosh(0.7)), --> -0.85220084976718879 -225.95084645419513 1.255169005630943
  digits(math.exp(1)) .. " " .. digits(math.log(10)) .. " " .. digits(math.sqrt(1 - 2 ^ -53)), --> 2.7182818284590455 2.3025850929940459 0.99999999999999989
  digits(math.rad(33)) .. " " .. math.floor(-0.5) .. " " .. math.ceil(-0.5), --> 0.57595865315812877 -1 -0
  tostring("a\0b" < "a\0c" and "Z" < "a" and "z" < "\200") .. ("\228a"):upper():byte(), --> true228
  #table.concat({ long:upper(), long:reverse(), ("%s%q"):format(long, long) }, long), --> 60002
}, "\n")
