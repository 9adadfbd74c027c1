-- HAProxy 2.6 of Debian 12 embeds Lua 5.3.
std = "lua53"
read_globals = { "core", "filter", "Map" }
self = false
