"""Exit a service or the CLI without finalizing the interpreter.

At exit, gRPC's core waits up to two seconds for all its objects to be released
(https://github.com/grpc/grpc/pull/39297). One call that a traceback still references is enough.
Call `exit_process` last, from a program's entry point only, when all files are closed.
"""

import atexit
import gc
import logging
import os
import sys
from typing import NoReturn


def exit_process(code: int) -> NoReturn:
    """End this process: what libraries registered for the end runs, all output is flushed."""
    gc.freeze()  # makes the collection that the SDK runs at exit free
    atexit._run_exitfuncs()  # noqa: SLF001 - the only way to run them before leaving
    logging.shutdown()
    for stream in filter(None, (sys.stdout, sys.stderr)):
        try:
            stream.flush()
        except OSError:  # whoever read it is gone
            code = code or 1
    os._exit(code)
