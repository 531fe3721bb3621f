-- Fills the heap inside ARGV[3] nested coroutines. Then calls the function ARGV[2] of the library ARGV[1] with the
-- arguments number ARGV[4], and the function that it may return. One run makes one call, because even pcall needs memory.
-- With ARGV[5] = 'pcall' the call is one level deeper than the code that fills the heap.
local f = _G[ARGV[1]][ARGV[2]]
local function nothing() end
local function fails() error('again') end
local cases = {
  {'ping', 1},
  {'a text', '.', nothing},
  {{3, 1, 2}, 1, 2},
  {fails, fails},
  {coroutine.create(nothing), 1},
}
local case = cases[tonumber(ARGV[4])]

local kept, count = {}, 0
for at = 1, 1000 do kept[at] = false end
local function keep(make)
  kept[count + 1] = make()
  count = count + 1
end
local function fill(make)
  while pcall(keep, make) do end
end
local function texts(bytes)
  local text = string.rep('x', bytes)
  return function() return count .. text end
end
local large, medium = texts(2^15), texts(2^10)
local function small() return function() end end

local function call()
  local result = f(case[1], case[2], case[3])
  if type(result) == 'function' then result() end
end

local function nest(depth)
  if depth > 0 then return (coroutine.wrap(nest)(depth - 1)) end
  fill(large)
  collectgarbage()
  fill(medium)
  collectgarbage()
  fill(small)
  if ARGV[5] == 'pcall' then pcall(call) else call() end
  return 1
end
return nest(tonumber(ARGV[3]))
