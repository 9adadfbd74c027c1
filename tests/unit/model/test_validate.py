"""`validate` rejects invalid values and contradictions."""

from collections.abc import Mapping
from contextlib import suppress
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from intertie.base.values import changed
from intertie.errors import CallerError, Reason
from intertie.model.money import Money
from intertie.model.spec import (
    Accelerators,
    Budget,
    CheckpointSpec,
    Estimate,
    FileRef,
    Gang,
    Kind,
    Latency,
    MeasuredRtt,
    OutputSpec,
    Placement,
    Residency,
    Resources,
    RunSpec,
    TaskSpec,
    Tolerance,
    TransferBasis,
    Variant,
    When,
)
from intertie.model.states import OnDisconnect
from intertie.model.validate import validate
from intertie.model.validate.violations import MAX_REPORTED

SHA = "a" * 64
RUN = RunSpec(command=("python", "train.py"))
SPEC = TaskSpec(run=RUN)


def spec(**changes: Any) -> TaskSpec:
    return changed(SPEC, **changes)


def with_run(**changes: Any) -> TaskSpec:
    return spec(run=changed(RUN, **changes))


def with_resources(**changes: Any) -> TaskSpec:
    return spec(resources=changed(Resources(), **changes))


def violations(invalid: TaskSpec, *, packed: bool = True) -> Mapping[str, str]:
    with pytest.raises(CallerError) as caught:
        validate(invalid, packed=packed)
    return {violation.field: violation.description for violation in caught.value.fields}


def files(*paths: str) -> tuple[FileRef, ...]:
    return tuple(FileRef(path=path, sha256=SHA, size=1) for path in paths)


def test_a_plain_spec_is_valid() -> None:
    validate(SPEC)


def test_a_full_spec_of_this_version_is_valid() -> None:
    validate(
        TaskSpec(
            name="digits training",
            project="vision",
            labels={"team": "a b", "cost.center": "7"},
            array=100_000,
            kind=Kind.TRAINING,
            run=RunSpec(
                command=("make test",),
                shell=True,
                files=files("a/b.py", "a/c.py", "ü"),
                env={"OMP_NUM_THREADS": "1", "_x": ""},
                timeout=300_000,
                variants=(
                    Variant(when=When(vendor=("nvidia",), software=("cuda>=12.4",))),
                    Variant(when=When(vendor=("huawei",), software=("cann >= 8",))),
                    Variant(when=When(), resources=Resources()),
                ),
            ),
            resources=Resources(
                cpu=500,
                architecture=("x86_64",),
                accelerators=Accelerators(count=8, memory=1 << 30),
            ),
            gang=Gang(nodes=1),
            placement=Placement(only=("eu", "cn-1"), prefer=("eu",), never=("us",)),
            checkpoint=CheckpointSpec(write_time=10, size=5),
            outputs=(OutputSpec(path="model.npz"), OutputSpec(path="logs/x")),
            residency=Residency(within=("CN", "DE/DE-HE/fra1"), not_within=("CN/CN-SH",)),
            tolerance=Tolerance(on_disconnect=OnDisconnect.MOVE, move_after=0, max_attempts=100),
            estimate=Estimate(duration=60_000, on="A100"),
        )
    )


def test_all_violations_are_reported_together() -> None:
    invalid = spec(array=-1, resources=Resources(cpu=1, memory=-1), name="\n")
    assert set(violations(invalid)) == {"array", "resources.cpu", "resources.memory", "name"}


@pytest.mark.parametrize(
    ("invalid", "field", "text"),
    [
        (spec(name="x" * 64), "name", "not a valid name"),
        (spec(project="Vision"), "project", "not a valid project"),
        (spec(array=10_000_001), "array", "10000001"),
        (spec(labels={"a b": "a"}), "labels", "'a b' is not a valid label"),
        (spec(labels={"a": "\n"}), "labels.a", "control characters"),
        (spec(labels={"a": "\ud800"}), "labels.a", "control characters"),
        (spec(tolerance=Tolerance(max_attempts=0)), "tolerance.max_attempts", "between 1"),
        (spec(tolerance=Tolerance(max_attempts=101)), "tolerance.max_attempts", "between 1"),
        (spec(tolerance=Tolerance(move_after=-1)), "tolerance.move_after", "negative"),
        (spec(checkpoint=CheckpointSpec(interval=-1)), "checkpoint.interval", "negative"),
        (spec(checkpoint=CheckpointSpec(size=-1)), "checkpoint.size", "between 0"),
        (
            spec(checkpoint=CheckpointSpec(ignore=("a", "./a/", "../b"))),
            "checkpoint.ignore[2]",
            "..",
        ),
        (spec(checkpoint=CheckpointSpec(ignore=("~/out",))), "checkpoint.ignore[0]", "~"),
        (spec(checkpoint=CheckpointSpec(ignore=("a/", "/"))), "checkpoint.ignore[1]", "relative"),
        (spec(estimate=Estimate(duration=-1)), "estimate.duration", "negative"),
        (spec(estimate=Estimate(on="\0")), "estimate.on", "NUL"),
        (with_resources(cpu=1), "resources.cpu", "0.001 is not between 0.01"),
        (with_resources(cpu=-1000), "resources.cpu", "-1 is not between"),
        (with_resources(cpu=2**40), "resources.cpu", "not between"),
        (with_resources(memory=512), "resources.memory", "512 bytes is not between 1 MiB"),
        (with_resources(disk=1), "resources.disk", "1 bytes"),
        (with_resources(architecture=("",)), "resources.architecture[0]", "not a valid name"),
        (with_resources(accelerators=Accelerators(count=-1)), "resources.accelerators.count", "-1"),
        (
            with_resources(accelerators=Accelerators(count=9999)),
            "resources.accelerators.count",
            "9999",
        ),
        (
            with_resources(accelerators=Accelerators(count=1, memory=-1)),
            "resources.accelerators.memory",
            "-1 bytes",
        ),
        (with_run(command=()), "run", "needs a command"),
        (with_run(command=("",)), "run.command[0]", "empty"),
        (with_run(command=("a", "b\0")), "run.command[1]", "NUL"),
        (with_run(command=("a", "\ud800")), "run.command[1]", "surrogate"),
        (with_run(timeout=-1), "run.timeout", "negative"),
        (with_run(timeout=10**12), "run.timeout", "longer than 366 days"),
        (with_run(env={"1A": "x"}), "run.env", "not a valid variable name"),
        (with_run(env={"A=B": "x"}), "run.env", "not a valid variable name"),
        (with_run(env={"INTERTIE_RUN": "9"}), "run.env.INTERTIE_RUN", "set by the agent"),
        (with_run(env={"A": "\0"}), "run.env.A", "NUL"),
        (with_run(workdir="."), "run.workdir", "packed"),
        (with_run(files=files("/etc/x")), "run.files[0].path", "relative"),
        (with_run(files=files("a/../../b")), "run.files[0].path", "'..'"),
        (with_run(files=files("a//b")), "run.files[0].path", "empty components"),
        (with_run(files=files("")), "run.files[0].path", "empty"),
        (with_run(files=files("a\0")), "run.files[0].path", "NUL"),
        (with_run(files=files("x" * 256)), "run.files[0].path", "255"),
        (with_run(files=files("x/" * 600 + "x")), "run.files[0].path", "1024"),
        (with_run(files=(FileRef(path="a"),)), "run.files[0].sha256", "64 lowercase"),
        (with_run(files=(FileRef(path="a", sha256=SHA, size=-1),)), "run.files[0].size", "-1"),
        (
            with_run(files=(FileRef(path="a", sha256=SHA, mode=0o4755),)),
            "run.files[0].mode",
            "0o4755",
        ),
        (spec(outputs=(OutputSpec(),)), "outputs[0].path", "empty"),
        (spec(outputs=(OutputSpec(path="../x"),)), "outputs[0].path", "'..'"),
        (spec(outputs=(OutputSpec(path="*.{pt,json}"),)), "outputs[0].path", "cannot expand"),
        (spec(outputs=(OutputSpec(path="${OUT}/x"),)), "outputs[0].path", "cannot expand"),
        (spec(outputs=(OutputSpec(path="~/x"),)), "outputs[0].path", "cannot expand"),
        (spec(residency=Residency(within=("E E",))), "residency.within[0]", "country"),
        (spec(residency=Residency(within=("XX/a",))), "residency.within[0]", "country XX"),
        (spec(residency=Residency(data_class="a b")), "residency.data_class", "not a valid name"),
        (
            spec(residency=Residency(transfer_basis=TransferBasis(basis="scc", expires="x"))),
            "residency.transfer_basis.expires",
            "not a date",
        ),
        (spec(residency=Residency(not_within=("DE/DE-XX",))), "residency.not_within[0]", "DE-XX"),
        (spec(placement=Placement(only=("EU West",))), "placement.only[0]", "region ID"),
        (
            with_run(variants=(Variant(when=When(software=("cuda=12",))),)),
            "run.variants[0].when.software[0]",
            "such as cuda",
        ),
    ],
)
def test_invalid_value_reports_its_field(invalid: TaskSpec, field: str, text: str) -> None:
    errors = violations(invalid)
    assert list(errors) == [field]
    assert text in errors[field]


@pytest.mark.parametrize(
    ("invalid", "field", "text"),
    [
        (with_run(shell=True), "run.command", "has 2 strings"),
        (
            spec(residency=Residency(within=("CN/CN-JS",), not_within=("CN",))),
            "residency.within[0]",
            "is inside CN",
        ),
        (
            spec(placement=Placement(only=("eu",), never=("eu",))),
            "placement.only",
            "placement.never",
        ),
        (
            spec(placement=Placement(prefer=("us",), only=("eu",))),
            "placement.prefer",
            "not in placement.only",
        ),
        (
            spec(checkpoint=CheckpointSpec(interval=10, write_time=10)),
            "checkpoint.write_time",
            "only write checkpoints",
        ),
        (
            spec(run=changed(RUN, timeout=3_600_000), estimate=Estimate(duration=5_400_000)),
            "estimate.duration",
            "1h30m is longer than run.timeout (1h)",
        ),
        (
            with_resources(accelerators=Accelerators(model=("A100",))),
            "resources.accelerators.model",
            "count is 0",
        ),
        (with_run(files=files("a", "a")), "run.files[1].path", "listed twice"),
        (with_run(files=files("a", "a/b/c")), "run.files[1].path", "is inside 'a'"),
        (
            spec(outputs=(OutputSpec(path="a"), OutputSpec(path="a"))),
            "outputs[1].path",
            "listed twice",
        ),
        (
            spec(
                run=changed(RUN, files=(FileRef(path="a", sha256=SHA, size=2 << 20),)),
                resources=Resources(disk=1 << 20),
            ),
            "resources.disk",
            "resources.disk is 1.0MiB",
        ),
        (
            with_run(variants=(Variant(when=When()), Variant(when=When(architecture=("arm64",))))),
            "run.variants[1]",
            "can never be chosen",
        ),
        (
            with_run(variants=(Variant(when=When(vendor=("nvidia",))),)),
            "run.variants[0].when.vendor",
            "no accelerators",
        ),
        (
            spec(
                run=changed(RUN, variants=(Variant(when=When(architecture=("arm64",))),)),
                resources=Resources(architecture=("x86_64",)),
            ),
            "run.variants[0].when.architecture",
            "conflicts with",
        ),
    ],
)
def test_conflicting_fields_are_a_contradiction(invalid: TaskSpec, field: str, text: str) -> None:
    with pytest.raises(CallerError) as caught:
        validate(invalid)
    assert caught.value.reason is Reason.SPEC_CONTRADICTION
    (violation,) = caught.value.fields
    assert violation.field == field
    assert text in violation.description


def test_estimate_may_exceed_timeout_only_for_named_device() -> None:
    run = changed(RUN, timeout=3_600_000)
    validate(spec(run=run, estimate=Estimate(duration=3_600_000)))
    validate(spec(run=run, estimate=Estimate(duration=36_000_000, on="T4")))
    with pytest.raises(CallerError) as caught:
        validate(spec(run=run, estimate=Estimate(duration=3_600_001)))
    assert "Set run.timeout to more than 1h1ms" in caught.value.remedy


def test_variants_with_different_resources_may_overlap() -> None:
    big = Resources(accelerators=Accelerators(count=8))
    small = Resources(accelerators=Accelerators(count=1))
    when = When(vendor=("nvidia",))
    validate(
        with_run(variants=(Variant(when=when, resources=big), Variant(when=when, resources=small)))
    )


@pytest.mark.parametrize(
    ("invalid", "field"),
    [
        (with_run(command=("x" * 200_000,)), "run.command"),
        (with_run(command=("ü" * 65_536,)), "run.command"),
        (with_run(command=("x",) * 16_001), "run.command"),
        (with_run(env={f"A{i}": "" for i in range(3_801)}), "run.env"),
        (with_run(env={"A": "x" * 10_000_000}), "run.env.A"),
        (with_run(env={f"A{i}": "x" * 100_000 for i in range(3)}), "run.env"),
        (with_run(files=files(*map(str, range(10_001)))), "run.files"),
        (spec(outputs=(OutputSpec(path="x"),) * 1001), "outputs"),
        (spec(labels={f"a{i}": "" for i in range(65)}), "labels"),
        (spec(labels={"a": "x" * 257}), "labels.a"),
        (spec(residency=Residency(within=("CN",) * 101)), "residency.within"),
        (spec(placement=Placement(prefer=("eu",) * 101)), "placement.prefer"),
        (with_resources(architecture=("x",) * 101), "resources.architecture"),
        (with_run(variants=(Variant(when=When()),) * 33), "run.variants"),
    ],
)
def test_exceeded_limit_is_too_large(invalid: TaskSpec, field: str) -> None:
    with pytest.raises(CallerError) as caught:
        validate(invalid)
    assert caught.value.reason is Reason.TOO_LARGE
    assert field in {violation.field for violation in caught.value.fields}
    assert len(str(caught.value)) < 1000


def test_largest_command_and_environment_are_accepted() -> None:
    validate(with_run(command=("x" * (128 * 1024 - 1),)))
    validate(with_run(env={"A": "x" * (128 * 1024 - 3), "B": "x" * (128 * 1024 - 3)}))


def test_requirements_are_checked_against_known_tags() -> None:
    errors = violations(spec(requires=("long_run", "interconnect>=nvlnk", "fast")))
    assert errors.keys() == {"requires[1]", "requires[2]"}
    assert "the nearest is nvlink" in errors["requires[1]"]


@pytest.mark.parametrize("nodes", [0, -1, 65])
def test_a_gang_has_between_1_and_64_nodes(nodes: int) -> None:
    assert (
        f"{nodes} is not between 1 and 64" in violations(spec(gang=Gang(nodes=nodes)))["gang.nodes"]
    )
    validate(spec(gang=Gang(nodes=64)))


def test_variant_needs_command_if_run_has_none() -> None:
    variants = (Variant(when=When(), command=("a",)), Variant(when=When(), resources=Resources()))
    assert "run.variants[1]" in violations(with_run(command=(), variants=variants))


def test_unpacked_spec_may_omit_digests() -> None:
    validate(with_run(workdir=".", files=(FileRef(path="a"),)), packed=False)


def test_reported_violations_are_capped() -> None:
    invalid = with_run(files=files(*(f"/{i}" for i in range(200))))
    with pytest.raises(CallerError) as caught:
        validate(invalid)
    assert len(caught.value.fields) == MAX_REPORTED
    assert "and 195 more" in caught.value.message


@given(
    st.builds(
        TaskSpec,
        run=st.builds(
            RunSpec,
            command=st.lists(st.text(), max_size=3).map(tuple),
            env=st.dictionaries(st.text(), st.text(), max_size=2),
            files=st.lists(st.builds(FileRef, path=st.text()), max_size=3).map(tuple),
        ),
        labels=st.dictionaries(st.text(), st.text(), max_size=2),
        residency=st.builds(Residency, within=st.lists(st.text(), max_size=2).map(tuple)),
        array=st.integers(),
        resources=st.builds(Resources, cpu=st.integers(), memory=st.integers()),
    )
)
def test_arbitrary_spec_is_accepted_or_rejected(arbitrary: TaskSpec) -> None:
    with suppress(CallerError):
        validate(arbitrary)


@pytest.mark.parametrize(
    ("given", "field"),
    [
        (spec(budget=Budget(total=Money("EUR", -1))), "budget.total"),
        (
            spec(budget=Budget(total=Money("EUR", 1), per_hour=Money("CNY", 1))),
            "budget.per_hour",
        ),
        (spec(placement=Placement(spill_after=1)), "placement.spill_after"),
        (spec(placement=Placement(prefer=("eu",), spill_after=-1)), "placement.spill_after"),
    ],
)
def test_invalid_budget_or_spill_after_is_rejected(given: TaskSpec, field: str) -> None:
    with pytest.raises(CallerError) as caught:
        validate(given)
    assert field in {violation.field for violation in caught.value.fields}


def measured_latency(*regions: str, origin: str = "here", p95: int = 5) -> Latency:
    """Return a latency limit with client measurements for the regions."""
    measured = tuple(MeasuredRtt(region=region, p95=p95) for region in regions)
    return Latency(origin=origin, max_rtt=40, measured=measured)


@pytest.mark.parametrize(
    ("latency", "field", "message"),
    [
        (Latency(max_rtt=40), "latency.origin", "is required"),
        (Latency(origin="EU West", max_rtt=40), "latency.origin", "not a region ID"),
        (
            Latency(origin="91,8.7", max_rtt=40),
            "latency.origin",
            "not a region ID, latitude,longitude",
        ),
        (Latency(origin="50.1,8.7", max_rtt=40), "latency.origin", "only estimated"),
        (
            measured_latency("eu", origin="eu"),
            "latency.measured",
            "only allowed with latency.origin: here",
        ),
        (measured_latency("us", "eu"), "latency.measured[1].region", "sorted by region ID"),
        (measured_latency("eu", "eu"), "latency.measured[1].region", "sorted by region ID"),
        (measured_latency("E U"), "latency.measured[0].region", "not a valid region ID"),
        (
            measured_latency("eu", p95=-1),
            "latency.measured[0].p95",
            "-1 ms is not between 0 and 60000",
        ),
        (measured_latency(*(f"r{n}" for n in range(257))), "latency.measured", "the limit is 256"),
        (Latency(origin="eu"), "latency.max_rtt", "is required"),
        (Latency(origin="eu", max_rtt=-1), "latency.max_rtt", "must not be negative"),
        (Latency(origin="eu", max_rtt=3_600_000), "latency.max_rtt", "exceeds the limit"),
    ],
)
def test_invalid_latency_reports_its_field(latency: Latency, field: str, message: str) -> None:
    errors = violations(spec(latency=latency))
    assert errors.keys() == {field}
    assert message in errors[field]
    for origin in ("eu", "50.1, -8.7", "here"):
        validate(spec(latency=Latency(origin=origin, max_rtt=40, allow_estimated=True)))
    validate(spec(latency=measured_latency("eu", "us")))
