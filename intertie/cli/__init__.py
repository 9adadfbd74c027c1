"""The `intertie` command: arguments in, calls of the SDK, text or JSON out.

Loads nothing heavy before it knows which command is meant. Must not decide anything that a library
user could not: what a command does is in `intertie.sdk`.
"""


def main() -> None:
    """Run the command line and exit."""
    import rich  # noqa: F401 - first: `intertie.runtime.process` blocks it unless it is loaded

    from intertie.runtime.process.collector import reduced_frequency
    from intertie.runtime.process.exit import exit_process

    with reduced_frequency():  # imports create many objects and no garbage
        from intertie.cli.app import run

        exit_process(run())
