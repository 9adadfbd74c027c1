-- Decide which service gets a request of the OpenAI API, or answer it.
local json = require("json")
local Prompt = require("affinity")

local MAX_VALUES = 500000
local NAME_BYTES = 1024

local function read_set(file)
    local set = {}
    for line in io.lines(file) do
        set[line] = true
    end
    return set
end

local callers = Map.new("callers.map", Map._str) -- It changes without a reload.
local origins = read_set("origins.acl")
local endpoints = {} -- the models of each PROJECT/v1
for line in io.lines("models.list") do
    local endpoint, name, service = line:match("(%S+) (%S+) (%S+)")
    endpoints[endpoint] = endpoints[endpoint] or {}
    table.insert(endpoints[endpoint], { name = name, service = service })
end

local routing = {}

-- Raise an answer in the shape of OpenAI's errors. models.cfg.j2 lists the statuses.
function routing.refuse(status, code, message, param)
    local shape = '{"error": {"message": %s, "type": "%s", "param": %s, "code": "%s"}}'
    local kind = status < 500 and "invalid_request_error" or "server_error"
    local body = shape:format(json.quote(message), kind, param and json.quote(param) or "null", code)
    error({ status = status, body = body })
end

-- Return as whom a request may call a service, or nil.
local function caller_for(request, service)
    local origin = request.headers["intertie-origin"]
    if origin and not (origins[service .. ":" .. origin] or origins[service .. ":*"]) then
        return nil
    end
    for _, caller in ipairs({ request.headers["intertie-caller"], "anonymous" }) do
        if callers:lookup(service .. ":" .. caller) then
            return caller
        end
    end
end

local function find_model(request, models, name)
    for _, model in ipairs(models) do
        if model.name == name and caller_for(request, model.service) then
            return model
        end
    end
    local message = "The model `%s` does not exist in this region, or the key may not call it. "
        .. "`intertie service show` prints the URLs that its placement and residency allow. "
        .. "GET /v1/models lists the models, and `intertie service key share` adds one to a key."
    routing.refuse(404, "model_not_found", message:format(name:sub(1, 128)), "model")
end

local function describe(model)
    local shape = '{"id": "%s", "object": "model", "created": 0, "owned_by": "%s"}'
    return shape:format(model.name, model.service)
end

local function list_models(request, models)
    local name = request.path:sub(1, NAME_BYTES):match("^/v1/models/(.+)")
    if name then
        return describe(find_model(request, models, json.unescape((name:gsub("%%", "\\u00")))))
    end
    local entries = {}
    for _, model in ipairs(models) do
        entries[#entries + 1] = caller_for(request, model.service) and describe(model)
    end
    return '{"object": "list", "data": [' .. table.concat(entries, ", ") .. "]}"
end

local function model_of_json(request, prompt)
    local model, values = nil, 0
    json.scan(request.read, function(path, text, is_string)
        values = values + 1
        if values > MAX_VALUES then
            local message = ("The body has more than %d JSON values."):format(MAX_VALUES)
            routing.refuse(413, "request_too_large", message)
        elseif #path == 1 and path[1] == "model" then
            model = is_string and json.unescape(text:sub(1, NAME_BYTES))
        elseif is_string then
            prompt:add(path, text)
        end
    end, function(problem)
        routing.refuse(400, "invalid_json", "The body is not valid JSON: " .. problem .. ".")
    end)
    return model
end

-- Audio and image files come in a form (RFC 7578).
local function model_of_form(request)
    local model, window = nil, ""
    for piece in request.read do
        window = window:sub(-NAME_BYTES) .. piece
        local at = not model and window:find('; name="?model"?\r\n')
        model = model or at and window:sub(at, at + NAME_BYTES):match("\r\n\r\n([^\r]*)\r\n")
    end
    return model
end

-- Read the whole body and return the headers to set, or raise an answer: a table with `status` and
-- `body`. `request` has `method`, `path`, `headers`, and `read` for the next piece of the body.
function routing.route(request, hash)
    local headers = request.headers
    local service, caller = headers["intertie-service"], headers["intertie-caller"]
    local models, prompt = endpoints[service], Prompt.new(hash)
    if not callers:lookup(service .. ":" .. caller) then -- A worker that is finishing checks nothing.
        routing.refuse(401, "invalid_api_key", "The key is not valid for this service.")
    elseif models and request.method == "GET" and (request.path .. "/"):find("^/v1/models/") then
        error({ status = 200, body = list_models(request, models) })
    elseif request.method ~= "POST" then
        local message = "This request names no model. Send it to /PROJECT/SERVICE/v1 instead."
        routing.refuse(404, "unknown_url", message)
    elseif (headers["content-encoding"] or "identity") ~= "identity" then
        routing.refuse(400, "invalid_json", "Send the body without Content-Encoding.")
    end
    local is_form = (headers["content-type"] or ""):lower():find("^multipart/form%-data")
    local name = (is_form and model_of_form or model_of_json)(request, prompt)
    if models then
        if not name then
            local message = "The body needs the field `model` with a name from GET /v1/models."
            routing.refuse(400, "missing_required_parameter", message, "model")
        end
        service = find_model(request, models, name).service
        caller = caller_for(request, service)
    end
    return {
        ["intertie-service"] = service,
        ["intertie-caller"] = caller,
        ["intertie-affinity"] = prompt:key(service),
    }
end

return routing
