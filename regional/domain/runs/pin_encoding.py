"""The pins of a run as one text, which the federation stores and gives to later runs.

The pins of a task whose payload regions store would identify its inputs and packages. They are
encrypted with a key that follows from the payload's salt, which all those regions have.
"""

import base64
import hashlib
import hmac
from collections.abc import Iterable, Mapping
from contextlib import suppress

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESSIV

from intertie.model.pins import MAX_ENCODED_PINS_CHARS
from intertie.model.spec import PayloadRef, TaskSpec

_MAX_JSON_BYTES = MAX_ENCODED_PINS_CHARS // 2
"""Leaves space for padding and Base64."""
_PADDED_BYTES = 4 << 10
"""The exact length could confirm a guess of the packages."""


def encode_pins(spec: TaskSpec, of_ranks: Iterable[Mapping[str, str]]) -> str:
    """Return the text for the pins that the ranks of a run have resolved, or "" for none."""
    pins: dict[str, str] = {}
    left_bytes = _MAX_JSON_BYTES
    for of_rank in of_ranks:
        for key, pin in of_rank.items():
            if pin and key not in pins:
                left_bytes -= len(msgspec.json.encode({key: pin}))
                if left_bytes >= 0:
                    pins[key] = pin
    if not pins:
        return ""
    data = msgspec.json.encode(pins, order="sorted")
    if spec.payload is None:
        return data.decode()
    padded = data + b" " * (-len(data) % _PADDED_BYTES)
    return base64.b64encode(_cipher(spec.payload).encrypt(padded, None)).decode()


def decode_pins(spec: TaskSpec, texts: Iterable[str]) -> dict[str, str]:
    """Return the pins of a task's earlier runs, which are given oldest first.

    Two runs have the same key only if the later one did not know of the earlier one's pin. The
    task has then continued with the later version. A text that no intact region wrote is skipped.
    """
    pins: dict[str, str] = {}
    for text in texts:
        with suppress(ValueError, InvalidTag, msgspec.DecodeError):
            data = text.encode()
            if spec.payload is not None:
                data = _cipher(spec.payload).decrypt(base64.b64decode(data), None)
            pins |= msgspec.json.decode(data, type=dict[str, str])
    return pins


def _cipher(payload: PayloadRef) -> AESSIV:
    """AES-SIV (RFC 5297) needs no nonce, so equal updates stay equal."""
    return AESSIV(hmac.digest(payload.salt.encode(), b"pins", hashlib.sha512))
