"""A value is read as it was meant, or refused with its cause, its place and the right spelling."""

import pytest

from intertie.errors import IntertieError
from intertie.formats.lending_file import load_lending
from intertie.formats.policy_file import parse_policy
from intertie.formats.specfile import parse_spec
from intertie.formats.tariff_file import parse_tariff
from intertie.formats.times import parse_time
from intertie.model.arrays import indexes_of
from intertie.model.lists import parse_ids, parse_models
from intertie.model.money import parse_money
from intertie.model.units import HOUR_MS, parse_byte_count, parse_bytes, parse_count, parse_millis
from intertie.model.validate.limits import MAX_PIPELINE_STEPS
from intertie.sdk.calls.pipelines import steps_from

RUN = "run: {command: [echo, hi]}\n"
TARIFF = "version: {version}\ncurrency: EUR\nrates:\n  - {{meter: device, price: 1}}\n  - {rate}\n"


def task(text, **changes):
    return parse_spec(text.encode(), changes=changes)


def refusal(read, *arguments):
    with pytest.raises(IntertieError) as caught:
        read(*arguments)
    return str(caught.value)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (RUN + "array: 10,000", "task.yaml:2: array: 10,000 can be a number of members"),
        (RUN + "array: 1,000,000%8", "Write `array: 1000000`"),
        (RUN + "array: 10.000", "10.000 is not an integer"),
        (RUN + "matrix:\n  LR: 0.1, 0.01, 0.001", "task.yaml:3: matrix.LR: "),
        (RUN + "matrix:\n  LR: 0.1 0.01", "Write [0.1, 0.01]"),
        (RUN + "matrix: {LR: [0.1 0.01]}", "Write [0.1, 0.01]"),
        (RUN + "matrix: {ANIMAL: [猫，狗]}", "FULLWIDTH COMMA"),
        (RUN + "matrix: {SEED: 0-4}", "would run one member"),
        (RUN + "matrix: {N: [10,000]}", "Write a number as 10.000 or 10000"),
        (RUN + "matrix: {LR: [0,1,0,01]}", "Write a number as 0.01, a text"),
        (RUN + "resources: {accelerators: '0,1'}", "looks like device numbers"),
        (RUN + "matrix: {LR: [0,1, 0,01]}", "the comma in 0,1 ends the value"),
        (RUN + "matrix: {LR: [0.1，0.01, 1]}", "task.yaml:2: '0.1，0.01' is one value"),
        ("run: {command: [train, --devices, 0,1]}", 'a text as "0,1"'),
        ("run: {command: [a], env: {STEPS: 10,000}}", "or 10000"),
        ("name：a\n" + RUN, "task.yaml:1: "),
        ("name：a\n" + RUN, "U+FF1A FULLWIDTH COLON, so type : instead"),
        (RUN + "name：a\n", "task.yaml:2: "),
        ("run:\n\xa0\xa0command: [a]\n", "U+00A0 NO-BREAK SPACE, so type a space instead"),
        ("run:\n\u3000command: [a]\n", "IDEOGRAPHIC SPACE"),
        (RUN + "resources:\n  memory: 1,5GiB", "write decimals after a point"),
        (RUN + "resources:\n  memory: ８GiB", "FULLWIDTH DIGIT EIGHT"),
        (RUN + "resources:\n  accelerators: H100：8", "FULLWIDTH COLON"),
        (RUN + "budget:\n  total: 1,50 EUR", "write decimals after a point"),
        (RUN + "priority\u200b: normal", "ZERO WIDTH SPACE, which is invisible"),
        ("run:\n  command: [a]\n  env:\n    COLOR: #ff0000", "a # starts a comment"),
    ],
)
def test_an_ambiguous_task_is_refused_with_its_cause(text, expected):
    assert expected in refusal(task, text)


@pytest.mark.parametrize(
    ("text", "members"),
    [
        ("array: 1,3,5", 3),
        ("array: 100,200,300", 3),
        ("indexes: 100,200", 2),
        ("matrix: {N: [1,2,3]}", 3),
        ("matrix: {N: [1,2,\n  3,4]}", 4),
        ("matrix: {MONTH: [08,09,10]}", 3),
        ("matrix: {LR: [1e-3,1e-4, 1e-5]}", 3),
        ("matrix: {LR: [0.1,0.2, 0.3]}", 3),
        ("matrix: {PROMPT: [a photo of a cat]}", 1),
        ("matrix: {N: 7, MODEL: llama-3}", 1),
        ("matrix: {PROMPT: ['a, b']}", 1),
        ("matrix: {PROMPT: [你好，世界, hello world]}", 2),
        (f"array: {','.join(map(str, range(1000, 1100)))}", 100),
    ],
)
def test_a_clear_array_keeps_its_members(text, members):
    assert len(indexes_of(task(RUN + text))) == members


@pytest.mark.parametrize(
    "name", ["微调", "évaluation", "e\u0301valuation", "run #2", "प्रशिक्षण", "آموزش\u200cها", "2024"]
)
def test_a_task_is_named_in_any_script(name):
    named = task(RUN, name=name, depends_on=f'["{name}[3]"]')
    assert (named.name, named.depends_on) == (name, (f"{name}[3]",))


@pytest.mark.parametrize("name", ["a/b", "微/调", "é:1", "é[1]", "é\n", "a\u202eb", "微" * 64])
def test_a_name_cannot_pose_as_a_reference_or_hide_text(name):
    assert "is not a valid name" in refusal(lambda: task(RUN, name=name))


def test_a_small_size_needs_its_unit_everywhere():
    assert "2 has no unit: write 2MiB or 2GiB" in refusal(parse_bytes, "2", "--memory")
    assert "500 has no unit" in refusal(parse_bytes, 500, "disk_reserve")
    assert [parse_bytes(text) for text in ("0", "500B", "1048576")] == [0, 500, 1 << 20]
    assert parse_byte_count("500") == 500


def test_a_duration_of_slurm_is_one_everywhere_but_where_it_could_be_a_time():
    assert parse_millis("1-12:00:00", "--longest-run") == 36 * HOUR_MS
    assert "is not a date" in refusal(parse_time, "18:00:00", "--since", 0)
    assert parse_time("+2h", "--until", 5, is_future=True) == 5 + 2 * HOUR_MS


@pytest.mark.parametrize(
    ("read", "text", "expected"),
    [
        (parse_ids, "demo，vision", "FULLWIDTH COMMA, so type , instead"),
        (parse_ids, "demo vision", "separate names with commas: demo, vision"),
        (parse_ids, "demo;vision", "separate names with commas: demo, vision"),
        (parse_ids, "demo,,vision", "has an empty name"),
        (parse_models, "H100、A100", "IDEOGRAPHIC COMMA"),
        (parse_money, "1.500,00 EUR", "thousands without a separator"),
        (parse_money, "€200", "such as 200 EUR"),
        (parse_count, "10,000", "thousands without a separator"),
    ],
)
def test_a_list_or_a_number_in_another_spelling_is_refused(read, text, expected):
    assert expected in refusal(read, text, "field")


def test_lists_ignore_the_space_around_names():
    assert parse_ids([" demo , vision", "chem"], "--project") == ("demo", "vision", "chem")
    assert parse_models("H100, RTX 4090", "models") == ("H100", "RTX 4090")
    assert parse_ids(" ", "projects") == ()


def test_a_tariff_keeps_texts_that_look_like_numbers():
    text = TARIFF.format(version="2026.10", rate="{meter: device, model: 4090, price: 3}")
    tariff = parse_tariff(text.encode(), "t.yaml")
    assert (tariff.version, tariff.models) == ("2026.10", ("4090",))


@pytest.mark.parametrize(
    ("rate", "expected"),
    [
        ("{meter: cpu, price: 0,04}", "t.yaml:5: the comma in 0,04 ends the value"),
        ("meter: cpu\n    price: 0,04", "t.yaml:6: rates[1].price: expected a number"),
        ("{meter: cpu, prize: 1}", "t.yaml:5: rates[1].prize: unknown field; did you mean price?"),
        ("{meter: gpu, price: 1}", "t.yaml:5: rates[1].meter: expected one of"),
    ],
)
def test_an_error_in_a_tariff_has_its_line(rate, expected):
    text = TARIFF.format(version="v1", rate=rate)
    assert expected in refusal(parse_tariff, text.encode(), "t.yaml")


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("projects: [vision，chem]", "l.yaml:2: 'vision，chem' is one value; it has U+FF0C"),
        ("projects: [vision chem]", "l.yaml:2: projects: 'vision chem' is not a project ID; sep"),
        ("projects:\n  - vision, chem", "separate names with commas"),
        ("models: ['H100, A100']", "l.yaml:2: models: 'H100, A100' is not a valid name"),
        ("floor: {memory: 64}", "l.yaml:2: floor.memory: 64 has no unit"),
    ],
)
def test_a_lending_policy_cannot_name_what_cannot_exist(text, expected, tmp_path):
    (tmp_path / "l.yaml").write_text(f"share: 0.5\n{text}\n", encoding="utf-8")
    assert expected in refusal(load_lending, tmp_path / "l.yaml")


def test_a_residency_policy_keeps_texts_that_look_like_numbers():
    assert parse_policy(b"description: 2026.10\n").description == "2026.10"


def test_a_pipeline_has_a_limit():
    steps = [task(RUN, name="step")] * (MAX_PIPELINE_STEPS + 1)
    assert f"the limit is {MAX_PIPELINE_STEPS}" in refusal(steps_from, steps, "step")
