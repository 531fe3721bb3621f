#!lua name=fuzz
-- The library of the fuzz target `sandbox`. `run` takes each byte of its argument as an action. The actions leave closures
-- over their frames behind, and `inspect` later tells whether these or the catchers of errors have shown a wrong value.
local KEPT_MAX = 16
local kept, last, fault = {}, 0, false
for at = 1, KEPT_MAX do kept[at] = false end
local program, cursor, run, thread, add_many, add_one

-- Neither function allocates, so both work with a full heap.
local function see(first, second)
  if type(first) == 'userdata' or type(second) == 'userdata' then fault = 'a script holds a userdata' end
end
local function keep(closure)
  last = last % KEPT_MAX + 1
  kept[last] = closure
end

local function fill()
  local a, b, c = 1, 2, 3
  keep(function() return a, b, c end)
  local list
  for power = 16, 6, -2 do
    see(pcall(function() while true do list = {list, string.rep('x', 2^power) .. tostring(list)} end end))
  end
  -- The remaining actions run with a heap that is nearly full.
  run()
  while true do list = {list} end
end

-- The hook meets a frame with more values than a C function may have.
local function crowded(...)
  local a, b, c = 1, 2, 3
  keep(function() return a, b, c end)
  for _ = 1, 5 do select('#', ...) end
  see(redis.pcall(...))
  see(math.max(...))
end
local function adding(count)
  return loadstring('return function(f, count, ...) return f(count, ' .. ('nil, '):rep(count) .. '...) end')()
end
local function gather(count, ...)
  if select('#', ...) >= count then return crowded(...) end
  local fits = count - select('#', ...) >= 200
  return (fits and add_many or add_one)(gather, count, ...)
end

local actions = {
  function()
    local a, b, c = 1, 2, 3
    keep(function() return a, b, c end)
    while true do end
  end,
  function()
    local a, b, c = 1, 2, 3
    keep(function() return a, b, c end)
    string.rep()
  end,
  function() redis.call('fail') end,
  function() see(redis.pcall('stop')) end,
  function() see(cjson.decode('[')) end,
  function() error({err = 'OWN error'}) end,
  function() see(pcall(string.rep)) end,
  function() see(pcall(run)) end,
  function() see(xpcall(run, function(caught) see(caught) run() return caught end)) end,
  function() see(coroutine.resume(coroutine.create(run))) end,
  function() see(coroutine.wrap(run)()) end,
  function() see(coroutine.yield()) end,
  -- This coroutine outlives its run.
  function()
    if not thread or coroutine.status(thread) == 'dead' then thread = coroutine.create(run) end
    see(coroutine.resume(thread))
  end,
  function() see(load(run)) end,
  function() see(string.gsub('x', 'x', run)) end,
  function() table.sort({1, 2}, run) end,
  function() see(setmetatable({}, {__index = run}).field) end,
  function() see(pcall(pairs(string), nil, 'no member')) end,
  function() collectgarbage('step') end,
}
-- These take long, so only one value of a byte selects each.
local rare = {
  [254] = fill,
  [255] = function()
    add_many, add_one = add_many or adding(200), add_one or adding(1)
    gather(9999 + #program % 6, unpack({}, 1, 7997))
  end,
}

function run()
  local a, b, c = 1, 2, 3
  keep(function() return a, b, c end)
  while cursor < #program do
    cursor = cursor + 1
    local byte = program:byte(cursor)
    local action = rare[byte] or actions[byte % #actions + 1]
    action()
  end
end

redis.register_function('run', function(_, args)
  program, cursor = args[1], 0
  run()
end)

redis.register_function('inspect', function()
  for at = 1, KEPT_MAX do
    if kept[at] then
      local a, b, c = kept[at]()
      see(a, b)
      see(c)
      if a ~= 1 or b ~= 2 or c ~= 3 then fault = fault or 'the variables of a closure have changed' end
    end
  end
  return fault
end)
