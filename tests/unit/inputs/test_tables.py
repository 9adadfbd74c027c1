"""A trace or a list of nodes gives the same snapshot after a spreadsheet has saved it."""

import csv
import io

import pytest

from intertie.base.values import changed
from intertie.errors import IntertieError
from twin.traces.convert import ImportOptions, import_trace
from twin.traces.nodes import parse_nodes

TRES = "cpu=8,gres/gpu=1,mem=64G,node=1"
DAY = "2026-03-02T"
SACCT = [
    ["JobID", "JobName", "Account", "Submit", "Start", "End", "Timelimit", "AllocTRES"],
    ["1", "a", "视觉", f"{DAY}00:36:04", f"{DAY}00:36:05", f"{DAY}10:25:09", "12:00:00", TRES],
    ["2", "b", "语音", f"{DAY}00:50:16", f"{DAY}00:50:17", f"{DAY}01:11:43", "UNLIMITED", TRES],
]
OPENB = [
    line.split()
    for line in (
        "pod cpu_milli memory_mib num_gpu gpu_milli qos creation_time deletion_time scheduled_time",
        "p0 12000 16384 1 1000 LS 0 12537 0",
        "p1 6000 12288 1 460 BE 427 129029 427",
    )
]
SINFO = [["NODELIST", "CPUS", "MEMORY", "GRES"], ["gpu01", "64", "512000", "gpu:a100:8"]]


def written(rows, delimiter=",", **options):
    text = io.StringIO()
    csv.writer(text, delimiter=delimiter, **options).writerows(rows)
    return text.getvalue().encode()


SAVED = {
    "semicolons": lambda rows: written(rows, ";"),
    "tabs in UTF-16": lambda rows: written(rows, "\t").decode().encode("utf-16"),
    "quoted": lambda rows: written(rows, quoting=csv.QUOTE_ALL),
    "quoted bars": lambda rows: written(rows, "|", quoting=csv.QUOTE_ALL),
    "padded": lambda rows: written([[f" {cell} " for cell in row] for row in rows], "|"),
    "titles": lambda rows: written([["sep=;"], ["Jobs, March"], [], *rows], ";"),
    "empty rows": lambda rows: written([*rows[:2], [""] * len(rows[0]), [], *rows[2:], [" "]]),
    "header again": lambda rows: written([*rows[:2], rows[0], *rows[2:]]),
    "upper case": lambda rows: written([[name.upper() for name in rows[0]], *rows[1:]]),
    "line break": lambda rows: written([[*rows[0], "Comment"], *([*r, "a\nb"] for r in rows[1:])]),
    "total": lambda rows: written([*rows, ["Total", *rows[1][1:]]]),
    "empty column": lambda rows: written([[*row, ""] for row in rows]),
}


def imported(tmp_path, content):
    (tmp_path / "trace").write_bytes(content)
    return import_trace(tmp_path / "trace", ImportOptions())


@pytest.mark.parametrize("saved", SAVED)
@pytest.mark.parametrize("rows", [SACCT, OPENB], ids=["sacct", "openb"])
def test_a_saved_trace_gives_the_clean_snapshot(rows, saved, tmp_path):
    clean = imported(tmp_path, written(rows))
    assert len(clean.arrivals) == 2
    assert changed(imported(tmp_path, SAVED[saved](rows)), notes=clean.notes) == clean


def test_a_job_that_is_called_sum_is_no_total(tmp_path):
    rows = [[row[1], row[0], *row[2:]] for row in SACCT]
    rows[2][0] = "sum"
    assert len(imported(tmp_path, written(rows)).arrivals) == 2


@pytest.mark.parametrize("saved", SAVED)
def test_a_saved_node_list_gives_the_same_nodes(saved, tmp_path):
    (tmp_path / "nodes").write_bytes(SAVED[saved](SINFO))
    assert parse_nodes(str(tmp_path / "nodes")) == parse_nodes("1xa100:8:cpu=64:mem=500G")


@pytest.mark.parametrize("encoding", ["utf-8", "gbk"])
@pytest.mark.parametrize("names", [("视觉", "语音"), ("a_b", "a-b"), ("Chem", "chem")])
def test_different_accounts_stay_different(names, encoding, tmp_path):
    rows = [list(row) for row in SACCT]
    rows[1][2], rows[2][2] = names
    snapshot = imported(tmp_path, written(rows).decode().encode(encoding))
    assert len({arrival.project for arrival in snapshot.arrivals}) == 2


@pytest.mark.parametrize(
    ("rows", "column", "cell", "expected"),
    [
        (SACCT, 3, "46083.0250462963", "line 2, column Submit: .* a spreadsheet's number of days"),
        (SACCT, 3, "46083", "a spreadsheet's number of days"),
        (SACCT, 3, "1.77241E+09", "was rounded by a spreadsheet"),
        (SACCT, 3, "02/03/2026 00:36", "is not an ISO 8601 time"),
        (SACCT, 6, "0,5", "column Timelimit"),
        (OPENB, 1, "12.000", "may have a thousands separator"),
        (OPENB, 1, "12,000", "thousands without a separator"),
    ],
)
def test_a_cell_that_a_spreadsheet_has_changed_is_refused(rows, column, cell, expected, tmp_path):
    row = [*rows[1][:column], cell, *rows[1][column + 1 :]]
    with pytest.raises(IntertieError, match=expected):
        imported(tmp_path, written([rows[0], row, rows[2]], ";"))


def test_a_repeated_column_is_refused(tmp_path):
    with pytest.raises(IntertieError, match="has the column qos twice"):
        imported(tmp_path, written([[*row, row[5]] for row in OPENB]))
