"""`intertie server`: the commands that set up, run and maintain the services on this machine.

The client lists them in `intertie.cli.groups`, and loads each one when it is used. This package is
above the services. Import a service inside the function that needs it, so that `--help` stays fast
and a command for one service does not load another.
"""
