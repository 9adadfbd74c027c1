"""Requests to S3 have the form that the AWS SDK gives them, and its errors have a remedy."""

import os
import threading
from collections.abc import Iterator
from datetime import timedelta
from http.server import BaseHTTPRequestHandler, HTTPServer

import obstore
import pytest
from obstore.exceptions import BaseError

from edge_agent.run_files.transfer.worker.transfer import explain
from intertie.errors import IntertieError, Reason
from intertie.tree.s3 import REQUEST_PAYER, open_bucket

Requests = list[tuple[str, str, str | None]]


@pytest.fixture
def requests(monkeypatch: pytest.MonkeyPatch) -> Iterator[Requests]:
    """What a server has received. It answers a GET with 400, and the key as the error's code."""
    received: Requests = []

    class Handler(BaseHTTPRequestHandler):
        def answer(self) -> None:
            received.append((self.command, self.path, self.headers["x-amz-request-payer"]))
            self.send_response({"DELETE": 204, "GET": 400}.get(self.command, 405))
            self.end_headers()
            if self.command == "GET":
                self.wfile.write(f"<Error><Code>{self.path[6:]}</Code></Error>".encode())

        do_GET = do_POST = do_DELETE = answer  # noqa: N815 - named by http.server

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{server.server_port}")
        monkeypatch.setenv("AWS_ACCESS_KEY_ID", "id")
        monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "key")
        yield received
        server.shutdown()


@pytest.mark.parametrize("payer", [None, "requester"])
def test_one_key_is_deleted_with_a_plain_request(requests: Requests, payer: str | None) -> None:
    open_bucket("data", {**os.environ, REQUEST_PAYER: payer or ""}).delete("a")
    assert requests == [("DELETE", "/data/a", payer)]


def test_another_payer_is_refused(requests: Requests) -> None:
    with pytest.raises(IntertieError, match="must be requester"):
        open_bucket("data", {**os.environ, REQUEST_PAYER: "owner"})
    assert not requests


@pytest.mark.usefixtures("requests")
@pytest.mark.parametrize(
    ("code", "reason"),
    [
        ("ExpiredToken", Reason.PERMISSION_DENIED),
        ("RequestTimeout", Reason.UNREACHABLE),
        ("RequestThrottled", Reason.UNREACHABLE),
        ("RequestTimeTooSkewed", Reason.UNREACHABLE),
        ("InvalidArgument", Reason.INVALID_FIELD),
    ],
)
def test_the_code_of_a_bad_request_decides_its_reason(code: str, reason: Reason) -> None:
    with pytest.raises(BaseError) as raised:
        open_bucket("data", os.environ).get(code)
    assert explain(raised.value).reason is reason


@pytest.mark.usefixtures("requests")
def test_a_signature_for_another_region_names_the_variable() -> None:
    with pytest.raises(BaseError) as raised:
        open_bucket("data", os.environ).get("AuthorizationHeaderMalformed")
    assert "AWS_REGION" in explain(raised.value).remedy


@pytest.mark.usefixtures("requests")
@pytest.mark.parametrize(
    ("region", "host"),
    [
        ("eu-west-1", "s3.eu-west-1.amazonaws.com"),
        ("us-gov-west-1", "s3.us-gov-west-1.amazonaws.com"),
        ("cn-north-1", "s3.cn-north-1.amazonaws.com.cn"),
        ("eusc-de-east-1", "s3.eusc-de-east-1.amazonaws.eu"),
    ],
)
def test_a_region_has_the_host_that_the_aws_sdk_gives_it(
    monkeypatch: pytest.MonkeyPatch, region: str, host: str
) -> None:
    monkeypatch.delenv("AWS_ENDPOINT_URL")
    bucket = open_bucket("data", {**os.environ, "AWS_REGION": region})
    url = obstore.sign(bucket, "GET", "key", timedelta(minutes=1))
    assert url.startswith(f"https://{host}/data/key?")
