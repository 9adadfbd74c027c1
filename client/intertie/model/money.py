"""Exact amounts of money, represented like google.type.Money."""

import re
from decimal import Context, Decimal
from typing import Self

from intertie.base.values import Value
from intertie.errors import invalid
from intertie.model.units import number_hint

NANOS = 1_000_000_000
MAX_PLACES = 9
MAX_UNITS = 2**63 - 1

TEXT = re.compile(r"((?:0|[1-9][0-9]{0,17})(?:\.[0-9]{1,9})?) ?([A-Z]{3})")
"""Syntax of an amount in a task file, such as `200 EUR`."""
_CURRENCY = re.compile(r"[A-Z]{3}")
_EXACT = Context(prec=64)
_MINOR_DIGITS = {
    0: "BIF CLP DJF GNF ISK JPY KMF KRW PYG RWF UGX UYI VND VUV XAF XOF XPF",
    3: "BHD IQD JOD KWD LYD OMR TND",
    4: "CLF UYW",
}


def minor_digits(currency: str) -> int:
    """Return the decimal places of a currency's minor unit (ISO 4217). The default is 2."""
    return next((digits for digits, codes in _MINOR_DIGITS.items() if currency in codes), 2)


class Money(Value, frozen=True, order=True):
    """An amount of money. `units` and `nanos` have the same sign, and |nanos| < 10^9.

    Attributes:
        currency: ISO 4217 code.
        units: Whole units.
        nanos: Billionths of a unit.
    """

    currency: str
    units: int
    nanos: int = 0

    def __post_init__(self) -> None:
        if _CURRENCY.fullmatch(self.currency) is None:
            raise invalid("currency", f"{self.currency[:20]!r} is not three capital letters")
        if not -MAX_UNITS <= self.units <= MAX_UNITS:
            raise invalid("units", f"{self.units} is outside the 64-bit range")
        if not -NANOS < self.nanos < NANOS or self.units * self.nanos < 0:
            raise invalid(
                "nanos",
                f"{self.nanos} must be below 10^9 and have the same sign as units ({self.units})",
            )

    @classmethod
    def of_nanos(cls, currency: str, total: int) -> Self:
        """Create an amount from a total number of nanos."""
        sign = -1 if total < 0 else 1
        units, nanos = divmod(abs(total), NANOS)
        return cls(currency, sign * units, sign * nanos)

    @classmethod
    def parse(cls, currency: str, text: str) -> Self:
        """Parse a decimal number with at most nine decimal places, such as `12.345`.

        Raises:
            IntertieError: INVALID_FIELD if the amount is invalid.
        """
        if re.fullmatch(r"-?(?:0|[1-9][0-9]{0,18})(?:\.[0-9]{1,9})?", text) is None:
            raise invalid(
                "amount", f"{text[:40]!r} is not a number with at most nine decimal places"
            )
        return cls.of_nanos(currency, int(_EXACT.scaleb(Decimal(text), 9)))

    @property
    def total_nanos(self) -> int:
        """The amount in nanos (billionths of a currency unit)."""
        return self.units * NANOS + self.nanos

    def to_decimal(self) -> Decimal:
        """Return the exact amount in units."""
        return Decimal(f"{self.total_nanos}E-9")

    def __add__(self, other: Self) -> Self:
        assert self.currency == other.currency, f"{self.currency} + {other.currency}"
        return self.of_nanos(self.currency, self.total_nanos + other.total_nanos)

    def __neg__(self) -> Self:
        return self.of_nanos(self.currency, -self.total_nanos)

    def text(self, digits: int) -> str:
        """Format the amount with at least `digits` decimal places, so that columns align."""
        assert 0 <= digits <= MAX_PLACES, f"{digits} places"
        whole, _, places = format(self.to_decimal(), f".{MAX_PLACES}f").partition(".")
        places = places.rstrip("0").ljust(digits, "0")
        return f"{whole}.{places} {self.currency}" if places else f"{whole} {self.currency}"

    def __str__(self) -> str:
        return self.text(2)


def parse_money(text: str, field: str, example: str = "200 EUR") -> Money:
    """Parse an amount with its currency. Raises INVALID_FIELD."""
    if (match := TEXT.fullmatch(text.strip())) is None:
        hint = number_hint(text) or f"; write up to 9 decimals and a currency, such as {example}"
        raise invalid(field, f"{text[:40]!r} is not an amount of money{hint}")
    return Money.parse(match[2], match[1])


def parse_price(text: str, field: str, unit: str, places: int = MAX_PLACES) -> int:
    """Parse a number whose `unit` is known and optional, into multiples of 10^-places.

    Raises:
        IntertieError: INVALID_FIELD.
    """
    pattern = rf"(\d{{1,9}}(?:\.\d{{1,{places}}})?) ?([A-Za-z]+)?"
    if (match := re.fullmatch(pattern, text.strip(), re.ASCII)) is None:
        problem = f"expected a number from 0 with up to {places} decimal places"
        raise invalid(field, f"{problem}, not {text[:40]!r}{number_hint(text)}")
    if match[2] not in (None, unit):
        raise invalid(field, f"is in {match[2]}, but must be in {unit}: nothing is converted")
    return int(Decimal(match[1]).scaleb(places))
