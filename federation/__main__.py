"""Run a federation replica: `python -m federation --config FILE [--check]`."""

from collections.abc import Sequence

from intertie.runtime.process import command, descriptors, serving
from intertie.runtime.process.exit import exit_process


def main(arguments: Sequence[str] | None = None) -> int:
    """Serve until a signal arrives. Return an exit code from docs/errors.md."""
    # Import late: process setup must first block a library that these modules would load.
    from federation.app import Application
    from federation.config import Config
    from federation.replica import Replica

    def serve(config: Config) -> int:
        service = Replica(config) if config.is_shared else Application(config)
        descriptors.raise_limit()
        return serving.run(service, "federation", config.log_level)

    return command.main("federation", Config, serve, arguments)


if __name__ == "__main__":
    exit_process(main())
