"""Add up the charge feed, with stock gRPC and server reflection. See README.md.

It prints the number of entries and their sum, for each type of entry and in total.
"""

import json
import os
from base64 import b64decode
from collections import defaultdict
from collections.abc import Iterator
from decimal import Decimal
from pathlib import Path

import grpc
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message_factory import GetMessageClass
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import (
    ProtoReflectionDescriptorDatabase,
)

SERVICE = "intertie.api.metering.v1.FeedService"


def connect() -> grpc.Channel:
    """Open a channel with mutual TLS."""
    identity = Path(os.environ["IDENTITY"])
    files = [(identity / name).read_bytes() for name in ("trust.pem", "key.pem", "cert.pem")]
    credentials = grpc.ssl_channel_credentials(*files)
    options = [("grpc.ssl_target_name_override", os.environ["SERVER_NAME"])]
    return grpc.secure_channel(os.environ["FEDERATION"], credentials, options)


def read_feed(channel: grpc.Channel) -> Iterator[dict]:
    """Yield each entry as a CloudEvent. The server describes its own message types."""
    pool = DescriptorPool(ProtoReflectionDescriptorDatabase(channel))
    method = pool.FindServiceByName(SERVICE).FindMethodByName("ReadFeed")
    request = GetMessageClass(method.input_type)
    response = GetMessageClass(method.output_type)
    call = channel.unary_stream(
        f"/{SERVICE}/ReadFeed", request.SerializeToString, response.FromString
    )
    for page in call(request()):
        payload = b64decode(json.loads(page.envelope)["payload"])
        yield from map(json.loads, payload.splitlines())


def main() -> None:
    """Print the sums of each currency."""
    costs = defaultdict(lambda: defaultdict(list))
    with connect() as channel:
        for event in read_feed(channel):
            kind = event["type"].removeprefix("intertie.charge.")
            data = event["data"]
            if kind != "close":  # It marks the end of an invoice, and costs nothing.
                costs[data["BillingCurrency"]][kind].append(Decimal(data["BilledCost"]))
    for currency, by_kind in costs.items():
        by_kind["total"] = [cost for each in by_kind.values() for cost in each]
        for kind, each in by_kind.items():
            print(f"{kind:<10} {len(each):>4} entries {sum(each).normalize(): f} {currency}")


if __name__ == "__main__":
    main()
