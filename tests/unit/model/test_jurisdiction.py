"""Jurisdiction paths and the ISO codes in them."""

import pytest

from intertie.errors import CallerError
from intertie.model.jurisdiction import Jurisdiction, covering, covers, path_error
from intertie.model.validate.iso3166 import code_error, countries, subdivisions


@pytest.mark.parametrize(
    ("text", "country", "subdivision"),
    [
        ("CN", "CN", ""),
        ("CN/CN-JS", "CN", "CN-JS"),
        ("CN/CN-JS/suzhou-park", "CN", "CN-JS"),
        ("DE/DE-HE/fra1/hall-2/row.7", "DE", "DE-HE"),
        ("HK/tko-1", "HK", ""),
    ],
)
def test_path_is_parsed_into_country_and_subdivision(
    text: str, country: str, subdivision: str
) -> None:
    place = Jurisdiction.parse(text)
    assert (str(place), place.country, place.subdivision) == (text, country, subdivision)
    assert code_error(place) == ""


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "must start with an ISO 3166-1 country"),
        ("cn", "must start with an ISO 3166-1 country"),
        ("EEA", "must start with an ISO 3166-1 country"),
        ("suzhou-park", "must start with an ISO 3166-1 country"),
        ("CN/DE-HE", "DE-HE is not a subdivision of CN"),
        ("CN/", "is not a valid site"),
        ("CN/CN-JS/../x", "is not a valid site"),
        ("CN/CN-JS/CN-SH", "is not a valid site"),
        ("CN/CN-JS/Park", "is not a valid site"),
        ("CN/CN-JS/a\0", "is not a valid site"),
        ("CN/CN-JS\n", "is not a valid site"),
        ("CN/CN-JS" + "/a" * 8, "more than 8 parts"),
    ],
)
def test_malformed_path_is_rejected(text: str, message: str) -> None:
    assert message in path_error(text)
    with pytest.raises(CallerError) as caught:
        Jurisdiction.parse(text, "residency.within[0]")
    assert caught.value.fields[0].field == "residency.within[0]"


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("EU", "no country EU"),
        ("XX/XX-AA", "no country XX"),
        ("UK/UK-LND", "did you mean GB?"),
        ("DE/DE-XX", "no subdivision DE-XX"),
        ("DE/fra1", "DE must be followed by an ISO 3166-2 subdivision"),
    ],
)
def test_unknown_iso_code_is_rejected(text: str, message: str) -> None:
    assert path_error(text) == ""
    assert message in code_error(Jurisdiction.parse(text))


def test_code_tables_match_iso_3166() -> None:
    assert len(countries()) == 249
    assert {"CN", "DE", "NO", "US"} <= countries()
    assert {"CN-JS", "DE-HE", "US-CA"} <= subdivisions()


def test_area_covers_itself_and_its_descendants() -> None:
    assert covers("CN", "CN")
    assert covers("CN", "CN/CN-JS/a")
    assert not covers("CN/CN-JS/a", "CN/CN-JS/ab")
    assert not covers("CN/CN-JS", "CN")
    assert covering(("DE", "CN"), "CN/CN-JS") == "CN"
    assert covering(("DE",), "CN") == ""
