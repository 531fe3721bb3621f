-- The part of the sandbox that must be Lua: functions that call other functions and handle their errors. It
-- gets all that it needs as arguments, and uses no globals. Scripts must not get backing tables or hidden
-- functions from it.
local raw_pcall, raw_xpcall, raw_resume, raw_insert, backing, caught_text, caught_value, error, fail, type,
  select, tonumber, concat, loadstring, gsub_text, gsub_steps, next,
  raw_unpack, raw_sort = ...

-- pcall returns the text of an error table. After a stop, caught_text raises the error again.
local function after_pcall(ok, ...)
  if ok then return ok, ... end
  return false, caught_text((...))
end

local function after_resume(ok, ...)
  if ok then return ok, ... end
  return false, caught_value((...))
end

local function pcall(f, ...)
  return after_pcall(raw_pcall(f, ...))
end

local function xpcall(f, ...)
  if select('#', ...) == 0 then
    fail("bad argument #2 to 'xpcall' (value expected)")
  end
  local handler = ...
  return raw_xpcall(f, function(e) return handler(caught_value(e)) end)
end

local function resume(...)
  return after_resume(raw_resume(...))
end

-- table.insert moves elements in C code that no hook can interrupt, so positions far before the first are
-- refused.
-- C cuts a position to 32 bits, so a huge one may become such a position.
local far, int_max = -1000000, 2147483647

local function insert(t, ...)
  if type(t) ~= 'table' then
    fail("bad argument #1 to 'insert' (table expected, got " .. (t == nil and 'nil' or type(t)) .. ")")
  end
  if backing[t] then
    error('Attempt to modify a readonly table', 0)
  end
  local count = select('#', ...)
  if count == 1 then
    return raw_insert(t, (...))
  elseif count ~= 2 then
    fail("wrong number of arguments to 'insert'")
  end
  local place, value = ...
  place = tonumber(place)
  if not place then
    fail("bad argument #2 to 'insert' (number expected, got " .. type((...)) .. ")")
  elseif not (place > far and place <= int_max) then
    fail("bad argument #2 to 'insert' (position out of bounds)")
  end
  return raw_insert(t, place, value)
end

-- table.sort runs in C, for quadratic time at worst. A comparison in Lua lets the hook interrupt it.
local sorted_in_c = 16

local function less(a, b) return a < b end

local function sort(...)
  local t, order = ...
  if type(t) ~= 'table' then
    local got = select('#', ...) == 0 and 'no value' or type(t)
    fail("bad argument #1 to 'sort' (table expected, got " .. got .. ")")
  elseif order ~= nil and type(order) ~= 'function' then
    fail("bad argument #2 to 'sort' (function expected, got " .. type(order) .. ")")
  end
  if #t <= sorted_in_c then return raw_sort(t, order) end
  return raw_sort(t, order and function(a, b) return order(a, b) end or less)
end

-- A call has room for 8,000 arguments and results. C counts them in 32 bits and would miss an overflow.
local room = 8000

local function unpack(t, i, j)
  if type(t) ~= 'table' then
    fail("bad argument #1 to 'unpack' (table expected, got " .. type(t) .. ")")
  end
  if i == nil and j == nil then
    if #t >= room then fail('too many results to unpack') end
    return raw_unpack(t)
  end
  local first, last = tonumber(i == nil and 1 or i), tonumber(j == nil and #t or j)
  if not first or not last then
    local place, got = first and 3 or 2, type(first and j or i)
    fail("bad argument #" .. place .. " to 'unpack' (number expected, got " .. got .. ")")
  end
  if first > last then return end
  if not (last - first < room - 3 and first > -int_max and last < int_max) then
    fail('too many results to unpack')
  end
  return raw_unpack(t, first, last)
end

-- Joins the pieces of a chunk that a function supplies.
local function pieces(f)
  local parts, count = {}, 0
  while true do
    local piece = f()
    if piece == nil or piece == '' then return concat(parts) end
    if type(piece) ~= 'string' and type(piece) ~= 'number' then
      error('reader function must return a string', 0)
    end
    count = count + 1
    parts[count] = piece
  end
end

local function load(...)
  local f, name = ...
  if type(f) ~= 'function' then
    local got = select('#', ...) == 0 and 'no value' or type(f)
    fail("bad argument #1 to 'load' (function expected, got " .. got .. ")")
  end
  local ok, source = raw_pcall(pieces, f)
  if not ok then return nil, caught_value(source) end
  return loadstring(source, name or '=(load)')
end

-- gsub with a function or table as the replacement. Errors of the function pass through unchanged.
local function gsub(s, p, r, ...)
  local is_function = type(r) == 'function'
  if not is_function and type(r) ~= 'table' then
    return gsub_text(s, p, r, ...)
  end
  local step, finish = gsub_steps(s, p, r, ...)
  local made
  local function make(first, ...)
    if first == nil then return false end
    if is_function then made = r(first, ...) else made = r[first] end
    return true
  end
  while make(step(made)) do end
  return finish()
end

-- Lists the keys of a table and, with with_values, the values: the elements of a map or set reply.
local function flatten(t, with_values)
  local row, count = {}, 0
  for k, v in next, t do
    count = count + 1
    row[count] = k
    if with_values then
      count = count + 1
      row[count] = v
    end
  end
  return row, count
end

return pcall, xpcall, resume, insert, load, gsub, unpack, sort, flatten
