"""Adds `--rewrite`, which records the current scenario outputs. Review the diff afterwards."""

import pytest


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--rewrite", action="store_true", help="record the outputs of scenarios again")
