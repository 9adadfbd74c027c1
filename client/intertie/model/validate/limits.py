"""Limits of a task spec. Users rely on them, so lowering one is a breaking change."""

MAX_ARGV_BYTES = 128 << 10
"""Total size of the arguments with terminators. Also the Linux limit for a single argument."""

MAX_ENV_BYTES = 256 << 10
"""Total size of the variables as `NAME=value` with terminators."""

MAX_ENV_VARIABLE_BYTES = 128 << 10
"""Size of one variable. Linux cannot start a program with a longer one (MAX_ARG_STRLEN)."""

MAX_ARGUMENTS = 16_000
MAX_ENV_VARIABLES = 3_800
"""Both are below the supervisor's limits, because the region and the agent add entries."""

MAX_SPEC_BYTES = 2 << 20
"""Size of the canonical spec, which must fit into one batch of session messages."""

MAX_FILES = 10_000
MAX_FILES_BYTES = 1 << 40
MAX_OUTPUTS = 1_000
MAX_OUTPUT_PATHS_BYTES = 128 << 10
"""Total size of the paths in `outputs`, which bounds the memory for matching them."""

MAX_PIPELINE_STEPS = 1_000
MAX_REQUIREMENTS = 1_000
MAX_MATRIX_VALUES = 100_000
"""Number of values of all parameters together."""

MAX_URI_CHARS = 4_096
MAX_CORS_ORIGINS = 16
MAX_MODELS = 16
MAX_SERVICE_REGIONS = 16
MAX_EXIT_CODE = 255
MAX_CACHES = 16
MAX_VARIANTS = 32
MAX_VARIANT_CONDITIONS = 1_000
"""Entries of `when.software` and `accelerators.model` in all variants. Routing compares each."""

MAX_SHARD_PATTERNS_LENGTH = 512
MAX_CHECKPOINT_COPIES = 4
MAX_ATTEMPTS = 100
MAX_LABELS = 64
MAX_LABEL_KEY_CHARS = 253 + 1 + 63
MAX_LABEL_BYTES = 256
MAX_ANNOTATIONS = 64
MAX_ANNOTATION_BYTES = 1_024
MAX_LIST = 100
"""Number of entries in any other list."""

MAX_DURATION_MS = 366 * 86_400_000
MAX_INLINE_BLOBS = 32
MAX_INLINE_BYTES = 64 << 10
"""A submission carries its files if they are this small. Asking for them would take longer."""
MAX_RTT_MS = 60_000
"""Largest accepted round-trip limit or measurement."""

MAX_MEASURED = 256
"""Number of regions that a client may measure. The others count as unmeasured."""

MIN_CPU, MAX_CPU = 10, 10_000_000
"""In thousandths of a core: 0.01 to 10,000 cores."""

MIN_BYTES, MAX_BYTES = 1 << 20, 1 << 50
"""Memory and disk. A value below 1 MiB usually means that the unit is missing."""

MAX_DEVICES = 1024
MAX_REQUEUES = 1_000
MAX_GANG = 64
"""Number of nodes in a gang."""
