"""Which features are stable, and the labels of the others in the help and the documentation.

A feature is stable if the release gate has a test of its main path. Any other feature is in
preview. That is only a label: no code behaves differently because of it.
"""

from dataclasses import dataclass
from functools import cache
from pathlib import Path

PREVIEW = "preview"
UNTESTED = "untested on hardware"
MEANINGS = {
    PREVIEW: "The tests that every release must pass do not cover this.",
    UNTESTED: "This has run only with simulated devices.",
}


@dataclass(frozen=True, slots=True)
class ProductFeature:
    """A table of `stability.toml`.

    Attributes:
        pages: The pages that describe it, relative to docs/.
        commands: Its commands or groups. A command belongs to the feature with the longest match.
        options: Its options, each after its command, such as `submit --gpus`.
        fields: Its fields in a task file, such as `run.build`.
        needs_accelerators: Whether it deals with devices that the tests only simulate.
        test: The test in the release gate that covers it, relative to tests/.
    """

    name: str
    pages: list[str]
    commands: list[str]
    options: list[str]
    fields: list[str]
    needs_accelerators: bool = False
    test: str = ""

    @property
    def labels(self) -> list[str]:
        """The keys of `MEANINGS` that apply to it."""
        labels = [] if self.test else [PREVIEW]
        if self.needs_accelerators:
            labels.append(UNTESTED)
        return labels


@cache
def product_features() -> list[ProductFeature]:
    """Return all features, in the order of the file."""
    import tomllib

    tables = tomllib.loads(Path(__file__).with_suffix(".toml").read_text(encoding="utf-8"))
    defaults: dict[str, list[str]] = {"commands": [], "options": [], "fields": []}
    return [ProductFeature(name, **(defaults | table)) for name, table in tables.items()]


def feature_of_command(path: str) -> ProductFeature | None:
    """Return the feature of a command such as `task rerun`, or else that of its nearest group."""
    while path:
        for feature in product_features():
            if path in feature.commands:
                return feature
        path = path.rpartition(" ")[0]
    return None


def command_labels(path: str) -> list[str]:
    """Return the labels of a command such as `task rerun`."""
    feature = feature_of_command(path)
    return feature.labels if feature else []


def option_labels(path: str, flag: str) -> list[str]:
    """Return the labels of a command's option."""
    matches = (each for each in product_features() if f"{path} {flag}" in each.options)
    return next((each.labels for each in matches), [])


def with_labels(text: str, labels: list[str]) -> str:
    """Return a short description, followed by its labels in parentheses."""
    return f"{text} ({', '.join(labels)})" if labels else text


def explain_labels(labels: list[str]) -> list[str]:
    """Return a paragraph for each label, which says what it means."""
    return [f"{label.capitalize()}: {MEANINGS[label]}" for label in labels]
