"""A study that replays one week of real job arrivals with six routers."""
