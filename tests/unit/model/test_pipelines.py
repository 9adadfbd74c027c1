"""Arrays and dependencies in task files, inherited residency, and the selection of outputs."""

import pytest

from intertie.errors import IntertieError
from intertie.formats.specfile import parse_pipeline, parse_spec
from intertie.model.arrays import indexes_of, parameters_of, with_braces
from intertie.model.dependencies import select_output
from intertie.model.spec import FileRef, Residency, TaskSpec
from intertie.model.variables import expand_arguments
from intertie.rules.residency.inheritance import inherit_residency
from intertie.rules.residency.policy import Policy, Zone

POLICY = Policy(zones=(Zone("EU", ("DE", "FR")),))


def spec(text: str) -> TaskSpec:
    return parse_spec(f"run: {{command: [x]}}\n{text}".encode())


@pytest.mark.parametrize(
    ("text", "indexes", "max_parallel"),
    [
        ("array: 3", [0, 1, 2], 0),
        ("array: 200,0-5:2", [0, 2, 4, 200], 0),
        ("array: 1-3%2", [1, 2, 3], 2),
        ("indexes: 7", [7], 0),
        ("matrix: {A: [1, 2], B: x}\nmax_parallel: 1", [0, 1], 1),
        ("matrix: {A: [1, 2], B: [1, 2]}\narray: 1,3", [1, 3], 0),
    ],
)
def test_the_forms_of_an_array(text: str, indexes: list[int], max_parallel: int) -> None:
    assert (list(indexes_of(spec(text))), spec(text).max_parallel) == (indexes, max_parallel)


def test_matrix_values_keep_the_text_and_the_order_of_the_file() -> None:
    matrix = spec("matrix: {Z: [0.10, 0.00000001, 1e-3], A: [true, 007]}")
    assert list(parameters_of(matrix, 3).items()) == [("Z", "0.00000001"), ("A", "007")]
    command = ["${Z}/${OTHER}", "--a=$A", "$A", "echo $A done"]
    expected = ("0.10/${OTHER}", "--a=true", "true", "echo $A done")
    command = [with_braces(argument, {"A", "Z"}) for argument in command]
    assert expand_arguments("run.command", command, parameters_of(matrix, 0)) == expected


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("array: 5-1", "FIRST <= LAST"),
        ("array: 0-9:0", "STEP above 0"),
        ("array: 0-9,5", "overlap"),
        ("array: 0-x", "is not N, FIRST-LAST"),
        ("max_parallel: 2", "needs array"),
        ("matrix: {A: []}", "matrix.A: needs at least one value"),
        ("matrix: {a-b: [1]}", "not a valid variable name"),
        ("matrix: {A: [1, 2]}\narray: 3", "matrix gives 2 members"),
        ("matrix: {A: [1, 2]}\nindexes: 2", "0 to 1, but not 2"),
        ("data: [{name: d, uri: 'task:a/../b'}]", "data[0].uri"),
        ("data: [{name: d, uri: 'task:'}]", "not the name or ID of a task"),
        ("tolerance: {retry_on_exit_codes: [0]}", "1 to 255"),
    ],
)
def test_bad_input_names_the_problem(text: str, problem: str) -> None:
    with pytest.raises(IntertieError) as caught:
        spec(text)
    assert problem in caught.value.message


def test_an_override_applies_to_all_tasks_of_a_pipeline_or_to_one() -> None:
    data = b"name: a\nrun: {command: [x]}\n---\nname: b\nrun: {command: [x]}\n---\n"
    specs = parse_pipeline(data, changes={"array": "2", "b:array": "3"})
    assert [each.array for each in specs] == [2, 3]
    with pytest.raises(IntertieError, match="no task named 'c'"):
        parse_pipeline(data, changes={"c:array": "3"})


def inherited(own: str, upstream: str) -> Residency:
    consumer = spec(f"residency: {own}\ndata: [{{name: d, uri: 'task:up/x'}}]")
    producers = {"up": spec(upstream)}
    result = inherit_residency(consumer, producers, POLICY)
    assert inherit_residency(result, producers, POLICY) == result, "the federation would refuse it"
    return result.residency


@pytest.mark.parametrize(
    ("own", "within"),
    [("{}", ("EU",)), ("{within: [DE]}", ("DE",)), ("{within: [CN, FR]}", ("FR",))],
)
def test_a_consumer_stays_within_the_area_of_its_producer(
    own: str, within: tuple[str, ...]
) -> None:
    assert inherited(own, "residency: {within: [EU]}").within == within
    with pytest.raises(IntertieError, match="must stay within EU"):
        inherited("{within: [CN]}", "residency: {within: [EU]}")


def test_a_consumer_inherits_exclusions_and_the_class_of_its_producers_data() -> None:
    producer = "residency: {not_within: [US]}\ndata: [{name: d, uri: 'file:x', data_class: health}]"
    assert inherited("{not_within: [CN]}", producer) == Residency(
        not_within=("CN", "US"), data_class="health"
    )


def test_selecting_an_output_follows_links_that_would_dangle() -> None:
    entries = [
        FileRef(path="e3.pt", sha256="3" * 64),
        FileRef(path="model/best.pt", symlink="../e3.pt"),
        FileRef(path="model/config", sha256="c" * 64),
        FileRef(path="model/alias", symlink="config"),
    ]
    tree = {entry.path: entry for entry in entries}
    assert select_output(tree, "model/best.pt", "in", "up") == [FileRef(path="in", sha256="3" * 64)]
    selected = {e.path: e.sha256[:1] or e.symlink for e in select_output(tree, "model", "in", "up")}
    assert selected == {"in/best.pt": "3", "in/config": "c", "in/alias": "config"}
    with pytest.raises(IntertieError, match=r"up has no output 'mod'; it has: e3\.pt"):
        select_output(tree, "mod", "in", "up")
