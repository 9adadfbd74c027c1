"""The tables of charges and of the charge feed, in the SQL of SQLite. Frozen.

A change goes into a new step of the store's migrations, and into `ChargeStore.create`.
"""

_CHARGE = (
    "period TEXT, part BIGINT, payer TEXT, project TEXT, region TEXT, month TEXT, kind TEXT,"
    " meter TEXT, sku TEXT, price_version TEXT, currency TEXT, price_nanos TEXT, task TEXT,"
    " hour_ms BIGINT, quantity TEXT, pricing_nanos TEXT, records BIGINT, first_seq BIGINT,"
    " last_seq BIGINT, labels TEXT, label TEXT"
)
_LINE = "project, region, month, kind, meter, sku, price_version, currency, price_nanos"
KEYS = {
    "charges": f"period, payer, task, part, hour_ms, {_LINE}",
    "charge_totals": f"label, period, payer, part, labels, {_LINE}",
}
_OBJECTS = (
    *(
        f"TABLE IF NOT EXISTS {table} ({_CHARGE}, PRIMARY KEY ({key})) WITHOUT ROWID"
        for table, key in KEYS.items()
    ),
    "TABLE IF NOT EXISTS charge_version (id BIGINT PRIMARY KEY, version BIGINT NOT NULL)",
    "TABLE IF NOT EXISTS charge_logs (region TEXT PRIMARY KEY, tree TEXT)",
    (
        "TABLE IF NOT EXISTS charge_grants (sha256 TEXT PRIMARY KEY, is_open BIGINT,"
        " exceeded_ms BIGINT, state TEXT)"
    ),
    "INDEX IF NOT EXISTS open_grants ON charge_grants (sha256) WHERE is_open = 1",
    "INDEX IF NOT EXISTS exceeded_grants ON charge_grants (exceeded_ms) WHERE exceeded_ms > 0",
    "TABLE IF NOT EXISTS closes (period TEXT, part BIGINT, body TEXT, PRIMARY KEY (period, part))",
    (
        "TABLE IF NOT EXISTS invoices (serial BIGINT PRIMARY KEY, payer TEXT, period TEXT,"
        " envelope TEXT)"
    ),
    "TABLE IF NOT EXISTS settlement_terms (after_serial BIGINT PRIMARY KEY, body TEXT)",
    (
        "TABLE IF NOT EXISTS disputes (task TEXT, n BIGINT, body TEXT, open_in TEXT,"
        " PRIMARY KEY (task, n))"
    ),
    (
        "TABLE IF NOT EXISTS feed_entries (n BIGINT PRIMARY KEY, payer TEXT, payer_n BIGINT,"
        " region TEXT, region_n BIGINT, series BIGINT, created_ms BIGINT, body TEXT)"
    ),
    "INDEX IF NOT EXISTS feed_of_payer ON feed_entries (payer, payer_n)",
    "INDEX IF NOT EXISTS feed_of_region ON feed_entries (region, region_n)",
    "TABLE IF NOT EXISTS feeds (name TEXT PRIMARY KEY, size BIGINT, expired TEXT) WITHOUT ROWID",
    "TABLE IF NOT EXISTS feed_state (id BIGINT PRIMARY KEY, body TEXT) WITHOUT ROWID",
)
STATEMENTS = (
    *(f"CREATE {each}" for each in _OBJECTS),
    "INSERT INTO charge_version VALUES (1, 0) ON CONFLICT DO NOTHING",
)
