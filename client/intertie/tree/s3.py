"""Open S3 buckets with the usual AWS variables, and the layout of checkpoints in a bucket.

    PREFIX/manifests/DIGEST                   a manifest, whose `location` is TASK/TOKEN/RANK
    PREFIX/TASK/TOKEN/RANK/DIGEST             a chunk, or a blob of a bundle
    PREFIX/TASK/TOKEN/RANK/DIGEST.manifest    empty; says that this rank wrote that manifest

No two runs or ranks share an object, so one that was fenced cannot delete those of a newer one.
"""

import hashlib
import hmac
import re
from collections.abc import Mapping
from datetime import timedelta
from typing import TYPE_CHECKING
from urllib.parse import parse_qsl, quote, urlencode, urlsplit

from intertie.base.system_trust import system_tls_context
from intertie.errors import Reason, error, invalid
from intertie.model.manifest import Manifest, decode_manifest

if TYPE_CHECKING:
    from obstore.store import S3Config, S3Store

MANIFEST_MARKER = ".manifest"
_LOCATION = re.compile(r"[\w-]{1,64}/\d+-\d+\.\d+/\d{1,6}")
ADDRESSING_STYLE = "AWS_S3_ADDRESSING_STYLE"
"""Has the values of `addressing_style` in the AWS configuration: auto, virtual or path."""
REQUEST_PAYER = "AWS_REQUEST_PAYER"
_VIRTUAL_HOSTED_DOMAINS = (
    ".aliyuncs.com",  # Alibaba OSS
    *(".myhuaweicloud.com", ".myhuaweicloud.eu"),  # Huawei OBS
    *(".myqcloud.com", ".tencentcos.cn"),  # Tencent COS
    *(".volces.com", ".ivolces.com"),  # Volcengine TOS
    *(".cwobject.com", ".cwlota.com"),  # CoreWeave
)
_PARTITION_DOMAINS = {"cn": "amazonaws.com.cn", "eusc": "amazonaws.eu"}
"""By the first part of a region's name. obstore would look for these regions at amazonaws.com."""
_BUCKET_HOST = re.compile(r"([a-z0-9-]{1,63}\.)+[a-z][a-z0-9-]*\.?")


def endpoint_of(env: Mapping[str, str]) -> str:
    """Return the URL of the S3 server, or "" for Amazon's global one. Raises INVALID_FIELD."""
    if endpoint := env.get("AWS_ENDPOINT_URL_S3") or env.get("AWS_ENDPOINT_URL"):
        return endpoint
    region = region_of(env)
    domain = _PARTITION_DOMAINS.get(region.partition("-")[0])
    return f"https://s3.{region}.{domain}" if domain else ""


def region_of(env: Mapping[str, str]) -> str:
    """Return the bucket's region, or "". Raises INVALID_FIELD, as it becomes part of a URL."""
    for name in ("AWS_REGION", "AWS_DEFAULT_REGION"):
        if not re.fullmatch(r"[\w-]*", env.get(name, ""), re.ASCII):
            raise error(Reason.INVALID_FIELD, f"{name} must be a name such as eu-west-1.")
    return env.get("AWS_REGION") or env.get("AWS_DEFAULT_REGION", "")


def is_virtual_hosted(env: Mapping[str, str]) -> bool:
    """Return whether a bucket is named in the host name, not in the path. Raises INVALID_FIELD."""
    style = env.get(ADDRESSING_STYLE) or "auto"
    if style not in ("auto", "virtual", "path"):
        raise error(Reason.INVALID_FIELD, f"{ADDRESSING_STYLE} must be auto, virtual or path.")
    if style != "auto":
        return style == "virtual"
    host = urlsplit(endpoint_of(env)).hostname or ""
    return f".{host}".removesuffix(".").endswith(_VIRTUAL_HOSTED_DOMAINS)


def is_requester_paying(env: Mapping[str, str]) -> bool:
    """Return whether the key's owner agrees to pay for requests. Raises INVALID_FIELD."""
    payer = env.get(REQUEST_PAYER, "")
    if payer not in ("", "requester"):
        raise error(Reason.INVALID_FIELD, f"{REQUEST_PAYER} must be requester, or not be set.")
    return bool(payer)


def bucket_endpoint(bucket: str, env: Mapping[str, str]) -> str:
    """Return the URL of the host that serves a bucket, or "" at Amazon. Raises INVALID_FIELD."""
    endpoint = endpoint_of(env).removesuffix("/")
    if not endpoint or not is_virtual_hosted(env):
        return endpoint
    parts = urlsplit(endpoint)
    host = f"{bucket}.{parts.hostname or ''}"
    if not parts.hostname or not _BUCKET_HOST.fullmatch(host):
        raise error(
            Reason.INVALID_FIELD,
            f"the bucket and AWS_ENDPOINT_URL give {host!r}, which is not a host name.",
            remedy=f"Use an endpoint such as https://s3.example.org, or {ADDRESSING_STYLE}=path.",
        )
    return parts._replace(netloc=f"{bucket}.{parts.netloc}").geturl()


def address_config(bucket: str, env: Mapping[str, str]) -> "S3Config":
    """Return the settings with which obstore finds a bucket. Raises INVALID_FIELD."""
    config: S3Config = {
        "virtual_hosted_style_request": is_virtual_hosted(env),
        "disable_bulk_delete": True,  # Some servers refuse it, and we delete one key at a time.
    }
    if endpoint := bucket_endpoint(bucket, env):
        config["endpoint"] = endpoint
        # obstore would prefer this variable of the process, which lacks the bucket.
        if "AWS_ENDPOINT_URL_S3" in env:
            config["aws_endpoint_url_s3"] = endpoint
    return config


def open_bucket(bucket: str, env: Mapping[str, str]) -> "S3Store":
    """Return a client. Without a key it is anonymous: it never uses the machine's own role. Blocks.

    The key itself is read from the process's environment.
    """
    from obstore.store import S3Store  # Most processes never need it

    endpoint, region = endpoint_of(env), region_of(env)
    if not endpoint and not region:
        import httpx  # Most jobs never need it.

        found = httpx.head(f"https://s3.amazonaws.com/{bucket}", verify=system_tls_context())
        region = found.headers.get("x-amz-bucket-region")
    names = ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY")
    if sum(bool(env.get(name)) for name in names) == 1:
        raise error(Reason.INVALID_FIELD, f"set both {' and '.join(names)}, or neither.")
    config = address_config(bucket, env)
    config["region"] = region or "us-east-1"
    config["request_payer"] = is_requester_paying(env)
    config["skip_signature"] = not env.get(names[0])
    return S3Store(
        bucket,
        config=config,
        # The default timeout covers the whole body of a response.
        client_options={"allow_http": True, "timeout": "24h", "read_timeout": "60s"},
        retry_config={"max_retries": 3, "retry_timeout": timedelta(seconds=10)},
    )


def sign_again(method: str, url: str, secret_key: str, headers: Mapping[str, str]) -> str:
    """Sign a presigned URL that was changed. obstore signs no other query or header than its own.

    Source: https://docs.aws.amazon.com/AmazonS3/latest/API/sigv4-query-string-auth.html
    """
    parts = urlsplit(url)
    signed = dict(sorted({"host": parts.netloc, **headers}.items()))
    names = ";".join(signed)
    fields = dict(parse_qsl(parts.query, keep_blank_values=True)) | {"X-Amz-SignedHeaders": names}
    del fields["X-Amz-Signature"]
    query = urlencode(sorted(fields.items()), quote_via=quote)
    lines = "".join(f"{name}:{value}\n" for name, value in signed.items())
    request = f"{method}\n{parts.path}\n{query}\n{lines}\n{names}\nUNSIGNED-PAYLOAD"
    scope = fields["X-Amz-Credential"].split("/")[-4:]
    digest = hashlib.sha256(request.encode()).hexdigest()
    text = "\n".join([fields["X-Amz-Algorithm"], fields["X-Amz-Date"], "/".join(scope), digest])
    key = f"AWS4{secret_key}".encode()
    for part in scope:
        key = hmac.digest(key, part.encode(), "sha256")
    signature = hmac.digest(key, text.encode(), "sha256").hex()
    return parts._replace(query=f"{query}&X-Amz-Signature={signature}").geturl()


def manifest_uri(prefix: str, digest: str) -> str:
    """Return where a manifest is stored."""
    return f"{prefix}/manifests/{digest}"


def verified_manifest(digest: str, data: bytes) -> Manifest:
    """Decode a manifest from a bucket. Raises DIGEST_MISMATCH or INVALID_FIELD."""
    if hashlib.sha256(data).hexdigest() != digest:
        raise error(Reason.DIGEST_MISMATCH, f"The manifest {digest} in S3 is damaged.")
    return decode_manifest(data)


def blob_uris(prefix: str, manifest: Manifest) -> dict[str, str]:
    """Return where each blob of a manifest is stored, by digest. Raises INVALID_FIELD."""
    uris = {sha256: f"{prefix}/{manifest.location}/{sha256}" for sha256 in manifest.blobs}
    if uris and not _LOCATION.fullmatch(manifest.location):
        raise invalid("manifest.location", "must be TASK/TOKEN/RANK")
    return uris
