"""Adds the device model and the reason of a credit to the tables of charges. Frozen.

Existing rows get neither. `unattributed_tasks` lists their tasks, until the federation has taken
both from the signed records.
"""

from intertie.billing.charges.schema_1 import KEYS as _KEYS_1

_BEFORE = (
    "period, part, payer, project, region, month, kind, meter, sku, price_version, currency,"
    " price_nanos, task, hour_ms, quantity, pricing_nanos, records, first_seq, last_seq"
)
_CHARGE = (
    "period TEXT, part BIGINT, payer TEXT, project TEXT, region TEXT, month TEXT, kind TEXT,"
    " meter TEXT, sku TEXT, price_version TEXT, currency TEXT, price_nanos TEXT, task TEXT,"
    " hour_ms BIGINT, quantity TEXT, pricing_nanos TEXT, records BIGINT, first_seq BIGINT,"
    " last_seq BIGINT, model TEXT, reason TEXT, labels TEXT, label TEXT"
)
KEYS = {table: f"{key}, model, reason" for table, key in _KEYS_1.items()}
STATEMENTS = (
    *(
        statement
        for table, key in KEYS.items()
        for statement in (
            f"CREATE TABLE {table}_2 ({_CHARGE}, PRIMARY KEY ({key})) WITHOUT ROWID",
            f"INSERT INTO {table}_2 SELECT {_BEFORE}, '', '', labels, label FROM {table}",  # noqa: S608 - constants
            f"DROP TABLE {table}",
            f"ALTER TABLE {table}_2 RENAME TO {table}",
        )
    ),
    (
        "CREATE TABLE unattributed_tasks (task TEXT, payer TEXT, period TEXT,"
        " PRIMARY KEY (task, payer, period)) WITHOUT ROWID"
    ),
    (
        "INSERT INTO unattributed_tasks SELECT DISTINCT task, payer, period FROM charges"
        " WHERE task <> '' AND (kind = 'credit' OR (kind IN ('usage', 'correction')"
        " AND meter IN ('accelerator.held_device_ms', 'cu.held_ms')))"
    ),
)
