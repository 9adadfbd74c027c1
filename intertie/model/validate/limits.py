"""Bounds of a spec: numbers that people rely on; lowering one is a change of contract."""

MAX_ARGV_BYTES = 128 << 10
"""All arguments with their terminators; also what Linux allows for one of them."""

MAX_ENV_BYTES = 256 << 10
"""All variables as `NAME=value` with their terminators."""

MAX_ENV_VARIABLE_BYTES = 128 << 10
"""One variable: Linux refuses to start a program with a longer one (MAX_ARG_STRLEN)."""

MAX_ARGUMENTS = 16_000
MAX_ENV_VARIABLES = 3_800
"""Both below what a supervisor takes: region and agent add their own."""

MAX_SPEC_BYTES = 2 << 20
"""All of a spec as canonical bytes: it has to fit into a message of each link, beside others."""

MAX_FILES = 10_000
MAX_FILES_BYTES = 64 << 30
MAX_OUTPUTS = 1_000
MAX_VARIANTS = 32
MAX_ARRAY = 100_000
MAX_ATTEMPTS = 100
MAX_LABELS = 64
MAX_LABEL_BYTES = 256
MAX_LIST = 100
"""Entries of any other list."""

MAX_DURATION_MS = 366 * 86_400_000
MAX_RTT_MS = 60_000
"""A bound on round trips beyond this bounds nothing; nor is a longer one believed."""

MAX_MEASURED = 256
"""Regions that a client measures; others are unmeasured to it."""

MIN_CPU, MAX_CPU = 10, 10_000_000
"""Thousandths of a core: a hundredth of one to ten thousand."""

MIN_BYTES, MAX_BYTES = 1 << 20, 1 << 50
"""Memory and disk: less than 1 MiB is a forgotten unit."""

MAX_DEVICES = 1024
MAX_GANG = 64
"""Nodes of one task."""
