-- A TCP filter that holds one request until its body is complete, and then sends it on with the
-- headers that routing.lua has chosen. Clients write `model` after a prompt of any size, and HTTP
-- rules see only one buffer. The input is HAProxy's own HTTP/1.1, so its framing is valid.
local Budget = require("budget")
local routing = require("routing")

local MIB = 1 << 20
local MAX_BODY_BYTES = 32 * MIB
local MAX_DISCARDED_BYTES = 256 * MIB
local MAX_PROJECT_BYTES, MAX_TOTAL_BYTES = 256 * MIB, 1024 * MIB
local MAX_ADDRESS_BYTES = 2 * MAX_BODY_BYTES -- without a key
local CPU_SHARE, CPU_BURST_S = 0.5, 0.005 -- of one project
local SLICE_BYTES = 2048 -- parsed between two checks of the budget
local TURN_S, MAX_WAIT_S = 0.002, 2
local PIECE_BYTES = 64 << 10
local REPLAY_BYTES = 256 << 10 -- as in files.py
local IDLE_MS = 20 * 86400000

local projects, bytes_by_share = {}, {}

-- Return the limit of each share of the memory that a request counts toward, by name.
-- All anonymous callers count as one, so more addresses take nothing from callers with a key.
local function shares_of(project, caller, address)
    local shares = {
        ["*"] = MAX_TOTAL_BYTES,
        [project] = MAX_PROJECT_BYTES,
        [project .. "/" .. caller] = MAX_PROJECT_BYTES // 2,
    }
    if caller == "anonymous" then
        shares["*/anonymous"] = MAX_TOTAL_BYTES // 2
        shares["*/" .. address] = MAX_ADDRESS_BYTES
    end
    return shares
end

local function refuse_overload()
    routing.refuse(503, "overloaded", "The gateway has too many large requests; try again.")
end

local Spool = { id = "spool", flags = 0 }
Spool.__index = Spool

function Spool:new()
    local worker = coroutine.wrap(Spool.rewrite)
    return setmetatable({ worker = worker, input = "", at = 1, held_bytes = 0, sent = 0 }, Spool)
end

function Spool:wait_for_input()
    self.input, self.at = self.input:sub(self.at) .. coroutine.yield("input"), 1
end

function Spool:read_line()
    while not self.input:find("\r\n", self.at, true) do
        self:wait_for_input()
    end
    local stop = self.input:find("\r\n", self.at, true)
    local line = self.input:sub(self.at, stop - 1)
    self.at = stop + 2
    return line
end

-- Return the next piece of the body, or nil at its end.
function Spool:read_piece()
    if self.remaining == 0 and self.is_chunked then
        self.remaining = tonumber(self:read_line(), 16) or tonumber(self:read_line(), 16)
        self.is_chunked = self.remaining > 0
        while not self.is_chunked and self:read_line() ~= "" do -- trailers
        end
    end
    if self.remaining == 0 then
        return nil
    end
    while self.at > #self.input do
        self:wait_for_input()
    end
    local piece = self.input:sub(self.at, self.at + math.min(self.remaining, PIECE_BYTES) - 1)
    self.at = self.at + #piece
    self.remaining = self.remaining - #piece
    return piece
end

-- Pause while the project has no CPU time. Its requests wake in turn, so waiting costs little.
function Spool:wait_for_cpu()
    local project = self.project
    while os.clock() - self.started_s >= project.cpu:available_s() do
        local now_s = Budget.now_s()
        -- This also limits the requests whose callers have left, which no connection limit counts.
        if project.last_turn_s > now_s + MAX_WAIT_S then
            refuse_overload()
        end
        self.turn_s = math.max(project.last_turn_s, now_s) + TURN_S
        project.last_turn_s = self.turn_s
        coroutine.yield("cpu")
    end
end

function Spool:hold(bytes)
    self.held_bytes = self.held_bytes + bytes
    for name in pairs(self.shares) do
        local sum = (bytes_by_share[name] or 0) + bytes
        bytes_by_share[name] = sum > 0 and sum or nil
    end
end

function Spool:keep(piece, body)
    self:hold(#piece)
    if self.held_bytes + self.remaining > MAX_BODY_BYTES then
        local message = ("The body is larger than %d MiB."):format(MAX_BODY_BYTES // MIB)
        routing.refuse(413, "request_too_large", message)
    end
    for name, max_bytes in pairs(self.shares) do
        -- Small bodies always pass. The limits on connections bound their sum.
        if self.held_bytes > PIECE_BYTES and bytes_by_share[name] > max_bytes then
            refuse_overload()
        end
    end
    if #body > 0 and #body[#body] < 1024 then -- Tiny chunks would cost more than their size.
        piece = table.remove(body) .. piece
    end
    body[#body + 1] = piece
end

-- Return an iterator over small slices of the body. It adds what it reads to `body`.
function Spool:slices(body)
    local piece, at = "", 1
    return function()
        if at > #piece then
            piece, at = self:read_piece() or "", 1
            if piece == "" then
                return nil
            end
            self:keep(piece, body)
        end
        self:wait_for_cpu()
        at = at + SLICE_BYTES
        return piece:sub(at - SLICE_BYTES, at - 1)
    end
end

-- Runs as a coroutine. Return the pieces of the request for the next frontend.
function Spool:rewrite()
    local first, lines, headers, body = self:read_line(), {}, {}, {}
    for line in function() return self:read_line():match(".+") end do
        local name, value = line:match("^([^:]+): ?(.*)")
        headers[name] = value
        lines[#lines + 1] = line
    end
    self.is_chunked = headers["transfer-encoding"] ~= nil
    self.remaining = tonumber(headers["content-length"] or 0)
    local project = headers["intertie-service"]:match("[^/]*")
    self.shares = shares_of(project, headers["intertie-caller"], headers["x-forwarded-for"])
    self.project = projects[project]
        or { last_turn_s = 0, cpu = Budget.new(CPU_SHARE, CPU_BURST_S) }
    projects[project] = self.project

    local request = { method = first:match("%S+"), path = headers["intertie-path"], headers = headers }
    request.read = self:slices(body)
    local is_routed, result = pcall(function()
        self:wait_for_cpu()
        return routing.route(request, self.hash)
    end)
    if not is_routed then
        body, request = nil, nil -- luacheck: ignore 311 (this frees the memory)
        return self:answer(result)
    end
    result["content-length"] = self.held_bytes
    -- A proxy that is still writing a body loses an early answer, such as the 503 of a full queue.
    -- So a large body stays here until a replica's proxy asks for it.
    self.awaits_continue = self.held_bytes > REPLAY_BYTES
    result.expect = self.awaits_continue and "100-continue" or nil
    local head = { first }
    for _, line in ipairs(lines) do
        local name = line:match("^[^:]+")
        if not result[name] and name ~= "transfer-encoding" then
            head[#head + 1] = line
        end
    end
    for name, value in pairs(result) do
        head[#head + 1] = name .. ": " .. value
    end
    table.insert(body, 1, table.concat(head, "\r\n") .. "\r\n\r\n")
    return body
end

-- Return a request whose body the next frontend sends back.
function Spool:answer(answer)
    assert(type(answer) == "table", answer)
    self:hold(-self.held_bytes)
    -- Many clients do not see an answer that comes before the end of their upload.
    local discarded = 0
    repeat
        local piece = discarded + self.remaining < MAX_DISCARDED_BYTES and self:read_piece()
        discarded = discarded + #(piece or "")
    until not piece
    local head = "POST / HTTP/1.1\r\nhost: spool\r\nintertie-answer: %d\r\ncontent-length: %d\r\n\r\n"
    return { head:format(answer.status, #answer.body) .. answer.body }
end

function Spool:start_analyze(txn, channel)
    if not channel:is_resp() then
        function self.hash(text)
            if #text > SLICE_BYTES then
                self:wait_for_cpu()
            end
            return txn.c:xxh64(text) or 0
        end
        self.worker(self)
    end
    filter.register_data_filter(self, channel)
end

-- Give the channel's data to the coroutine, and charge its CPU time to the project. The data stays
-- in the channel during a pause, which slows the sender and makes HAProxy call the filter again.
function Spool:receive(channel)
    while channel:input() > 0 do
        local wait_s = self.turn_s and self.turn_s - Budget.now_s() or 0
        if wait_s > 0 then
            filter.wake_time(math.ceil(wait_s * 1000))
            return
        end
        self.started_s = os.clock()
        local data = not self.turn_s and channel:data()
        self.taken_bytes = data and #data or self.taken_bytes
        self.turn_s = nil
        local result = self.worker(data)
        if self.project then
            self.project.cpu:charge(self.started_s)
        end
        if result == "input" then
            channel:remove(0, self.taken_bytes)
        elseif result ~= "cpu" then
            channel:remove()
            self.output = result
        end
    end
end

-- Fill the channel from the output, and return the number of bytes to forward. A filler byte stays
-- until the end, or HAProxy would release the buffer. In HAProxy 2.6, Channel.append inserts at the
-- start, and Channel.data returns wrong bytes once a part of the buffer has been sent.
function Spool:send(channel)
    self.pause_ms = math.min(2 * (self.pause_ms or 1), 100)
    if channel:output() == 0 and not (self.awaits_continue and self.sent > 0) then
        local text = ""
        repeat
            self.sent = self.sent + 1
            text = text .. self.output[self.sent]
            self.output[self.sent] = ""
        until self.sent == #self.output or #text > 2 * PIECE_BYTES or self.awaits_continue
        if self.sent == #self.output then
            self:hold(-self.held_bytes)
        else
            filter.wake_time(1)
        end
        self.pause_ms = 1
        assert(channel:set(self.sent < #self.output and text .. " " or text) >= #text)
        return #text
    end
    filter.wake_time(self.pause_ms)
    return 0
end

-- Remove the 100 Continue, for which the caller has not asked. Return the bytes to forward.
function Spool:pass_response(channel)
    local interim = self.awaits_continue and channel:data():match("^HTTP/1.1 100.-\r\n\r\n")
    if interim then
        channel:remove(0, #interim)
        self.awaits_continue = false
    end
    -- With a data filter, HAProxy 2.6 can drop the end of a response when the server closes.
    filter.unregister_data_filter(self, channel)
    return channel:input()
end

function Spool:tcp_payload(_, channel)
    filter.wake_time(IDLE_MS) -- HAProxy does not clear a timer that has expired.
    if channel:input() == 0 then
        return 0
    elseif channel:is_resp() then
        return self:pass_response(channel)
    elseif not self.output then
        self:receive(channel)
    elseif self.sent == #self.output then
        channel:remove() -- The rest of a refused body must not pass as a second request.
        return 0
    end
    return self.output and self:send(channel) or 0
end

function Spool:end_analyze(_, channel)
    if not channel:is_resp() then
        filter.wake_time(IDLE_MS)
        self.worker, self.output = nil, nil
        if self.project then
            self:hold(-self.held_bytes)
        end
    end
end

core.register_filter("spool", Spool, function(class) return class end)
