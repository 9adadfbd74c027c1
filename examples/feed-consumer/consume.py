"""Copy the charge feed into DuckDB, and book each entry once. See README.md.

python consume.py books.duckdb [--follow]
"""

import json
import os
import sys
import time
from base64 import b64decode
from pathlib import Path

import duckdb
import grpc
from cloudevents.core.formats.json import JSONFormat
from cloudevents.core.v1.event import CloudEvent
from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey
from feed_service_pb2 import ReadFeedRequest
from feed_service_pb2_grpc import FeedServiceStub
from metering_service_pb2 import GetTrustFileRequest
from metering_service_pb2_grpc import MeteringServiceStub

PAYLOAD_TYPE = b"application/vnd.intertie.feed+jsonl"
SCHEMA = """
CREATE TABLE IF NOT EXISTS entries (
    sequence BIGINT, id TEXT, time TEXT, type TEXT, invoice_key TEXT, invoice TEXT,
    cost DECIMAL(38, 18), due DECIMAL(38, 18), data JSON);
CREATE TABLE IF NOT EXISTS position (cursor TEXT);
CREATE TABLE IF NOT EXISTS successions (statement TEXT PRIMARY KEY);
INSERT INTO position SELECT '' WHERE NOT EXISTS (FROM position);
"""
SUMS = """
SELECT max(invoice), sum(cost), max(due) FROM entries
GROUP BY invoice_key HAVING max(due) IS NOT NULL ORDER BY 1
"""


def identity_file(name: str) -> bytes:
    """Read a file of the identity. It is renewed in place, so read it for each connection."""
    return Path(os.environ["IDENTITY"], f"{name}.pem").read_bytes()


def is_signed(key: bytes, signature: bytes, message: bytes) -> bool:
    """Check an Ed25519 signature."""
    try:
        Ed25519PublicKey.from_public_bytes(key).verify(signature, message)
    except InvalidSignature:
        return False
    return True


def public_key(vkey: str) -> bytes:
    """Return the key in `NAME+ID+BASE64`."""
    return b64decode(vkey.split("+", 2)[2])[-32:]


def read_succession(statement: str) -> tuple[bytes, bytes, list[bytes]]:
    """Verify a succession. Return the old key, the new key, and the keys that it revokes."""
    if not statement.startswith("-----BEGIN CERTIFICATE-----"):
        body, _, signature = statement.partition("\n\n")
        title, old, new = body.split("\n")
        signed = b64decode(signature.split()[2])[4:]
        is_rotation = title == "intertie log key rotation v1"
        if not is_rotation or not is_signed(public_key(old), signed, f"{body}\n".encode()):
            sys.exit(f"A rotation of {old} has no valid signature.")
        return public_key(old), public_key(new), []
    certificate = x509.load_pem_x509_certificate(statement.encode())
    roots = x509.load_pem_x509_certificates(identity_file("trust"))
    if not any(is_issued_by(certificate, root) for root in roots):
        sys.exit("No trusted root has signed a key's replacement. Pin the current keys.")
    names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    uris = [uri.split(":", 2) for uri in names.get_values_for_type(x509.UniformResourceIdentifier)]
    (old_key,) = (public_key(vkey) for _, verb, vkey in uris if verb == "succeeds")
    revoked = [public_key(vkey) for _, verb, vkey in uris if verb == "revokes"]
    return old_key, certificate.public_key().public_bytes_raw(), revoked


def is_issued_by(certificate: x509.Certificate, root: x509.Certificate) -> bool:
    """Return whether a root has signed a certificate itself."""
    try:
        certificate.verify_directly_issued_by(root)
    except (ValueError, InvalidSignature):
        return False
    return True


def trusted_keys(database: duckdb.DuckDBPyConnection, channel: grpc.Channel) -> list[bytes]:
    """Return the pinned keys and their successors. Statements are kept, so none can be withheld."""
    response = MeteringServiceStub(channel).GetTrustFile(GetTrustFileRequest(), timeout=30)
    # The other notes are about the keys of logs and witnesses.
    for statement in (s for s in response.successions if "\ngrant+" in s or s.startswith("-")):
        read_succession(statement)
        database.execute("INSERT OR IGNORE INTO successions VALUES (?)", [statement])
    known = [read_succession(text) for (text,) in database.execute("FROM successions").fetchall()]
    revoked = {key for _, _, keys in known for key in keys}
    lines = Path("grant.keys").read_text(encoding="ascii").splitlines()
    pinned = {bytes.fromhex(line.split()[1]) for line in lines if line.startswith("grant-key ")}
    replacements = {new for _, new, keys in known if pinned.intersection(keys)}
    trusted = list((replacements or pinned) - revoked)
    for key in trusted:  # The list grows during the loop.
        successors = {new for old, new, _ in known if old == key} - revoked
        if len(successors) > 1:
            sys.exit(f"The key {key.hex()} has two successors. It may be stolen.")
        trusted += successors.difference(trusted)
    return trusted


def open_page(envelope: bytes, keys: list[bytes]) -> list[CloudEvent] | None:
    """Return the events of a page, or None if none of the keys has signed it."""
    document = json.loads(envelope)
    payload = b64decode(document["payload"])
    message = b"DSSEv1 %d %b %d %b" % (len(PAYLOAD_TYPE), PAYLOAD_TYPE, len(payload), payload)
    signatures = [b64decode(each["sig"]) for each in document["signatures"]]
    if not any(is_signed(key, signature, message) for key in keys for signature in signatures):
        return None
    return [JSONFormat().read(CloudEvent, line) for line in payload.splitlines()]


def book(database: duckdb.DuckDBPyConnection, events: list[CloudEvent], cursor: str) -> None:
    """Commit a page together with its cursor."""
    database.begin()
    (last,) = database.execute("SELECT coalesce(max(sequence), 0) FROM entries").fetchone()
    for event in events:
        sequence = int(event.get_extension("sequence"))
        data = event.get_data()
        if event.get_type() == "intertie.charge.void":
            query = "FROM entries WHERE sequence = ? AND time::TIMESTAMP <> ?::TIMESTAMP"
            if database.execute(query, [sequence, data["x_ValidUntil"]]).fetchone():
                sys.exit(f"Entry {sequence} is of another history. Start a new database.")
            database.execute("DELETE FROM entries WHERE sequence > ?", [sequence])
        elif sequence == last + 1:
            row = [sequence, event.get_id(), event.get_time().isoformat(), event.get_type()]
            row += [
                data["x_InvoiceKey"],
                data.get("InvoiceId"),
                data["BilledCost"],
                data.get("x_AmountDue"),
            ]
            database.execute(
                "INSERT INTO entries VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)", [*row, json.dumps(data)]
            )
        else:
            sys.exit(f"Entry {sequence} does not follow entry {last}.")
        last = sequence
    database.execute("UPDATE position SET cursor = ?", [cursor])
    database.commit()
    print(f"booked up to entry {last}", file=sys.stderr)


def read(database: duckdb.DuckDBPyConnection, *, follow: bool) -> None:
    """Connect, and book the pages after the stored cursor."""
    credentials = grpc.ssl_channel_credentials(*map(identity_file, ("trust", "key", "cert")))
    options = [
        ("grpc.ssl_target_name_override", os.environ["SERVER_NAME"]),
        ("grpc.keepalive_time_ms", 60_000),
    ]
    with grpc.secure_channel(os.environ["FEDERATION"], credentials, options) as channel:
        (cursor,) = database.execute("FROM position").fetchone()
        # `book` deletes the entries that a restore has lost, so this reader may accept a void.
        request = ReadFeedRequest(cursor=cursor, follow=follow, accept_void=True)
        for page in FeedServiceStub(channel).ReadFeed(request):
            events = open_page(page.envelope, trusted_keys(database, channel))
            if events is None:
                sys.exit("No trusted key has signed this page.")
            book(database, events, page.cursor)


def main(path: str, *options: str) -> None:
    """Read until the newest entry or, with --follow, for ever."""
    follow = "--follow" in options
    with duckdb.connect(path) as database:
        database.execute(SCHEMA)
        while True:
            try:
                read(database, follow=follow)
                break
            except grpc.RpcError as failure:
                outages = (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED)
                if not follow or failure.code() not in outages:
                    sys.exit(failure.details())
                time.sleep(1)
        for invoice, entries, due in database.execute(SUMS).fetchall():
            print(f"{invoice} {entries:f} {due:f}")


if __name__ == "__main__":
    main(*sys.argv[1:])
