"""A credential in a task's variables is refused, and other values are not."""

import json
from pathlib import Path

import pytest

from intertie.base.values import changed
from intertie.errors import CallerError
from intertie.formats.specfile import parse_spec
from intertie.model.spec import Parameter, RunSpec, TaskSpec, Variant, When
from intertie.model.validate import validate
from intertie.model.validate.credentials import check_credentials
from intertie.sdk.calls.packing import pack


def with_env(**env: str) -> TaskSpec:
    return TaskSpec(run=RunSpec(command=("a",), env=env))


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("HF_TOKEN", "hf_abc"),
        ("wandb_api_key", "0123abcd"),
        ("AWS_SECRET_ACCESS_KEY", "/wJalr/K7MDENG"),
        ("DB_PASSWORD", "1234"),
        ("DB", "pg://ann:hunter2@db/x"),
        ("HF_TOKEN", "${UNSET:-hunter2}"),
        ("AUTH", "Bearer hf_" + "a" * 34),
    ],
)
def test_a_credential_is_refused_until_it_is_listed_as_public(name: str, value: str) -> None:
    run: dict[str, object] = {"command": ["a"], "env": {name: value}}
    with pytest.raises(CallerError, match=rf"task.yaml:1: run\.env\.{name}: looks like") as caught:
        parse_spec(json.dumps({"run": run}).encode())
    assert f"--secret {name}" in caught.value.remedy
    assert value not in f"{caught.value.message} {caught.value.remedy}"
    parse_spec(json.dumps({"run": run | {"public_env": [name]}}).encode())


def test_settings_with_similar_names_are_accepted() -> None:
    spec = with_env(
        MAX_TOKENS="5",
        TOKENIZERS_PARALLELISM="no",
        EOS_TOKEN="eos",
        THINK_TOKEN="<|think|>",
        HF_HUB_DISABLE_IMPLICIT_TOKEN="1",
        OPENAI_API_KEY="EMPTY",
        GOOGLE_APPLICATION_CREDENTIALS="${INTERTIE_SCRATCH}/account.json",
        HUGGING_FACE_HUB_TOKEN="${HF_TOKEN}",
        GH_TOKEN="",
        DB="pg://ann:${PASSWORD}@db/x",
    )
    check_credentials(spec)


@pytest.mark.parametrize(
    "spec",
    [
        with_env(HF_TOKEN="hunter2"),
        TaskSpec(
            run=RunSpec(command=("a",), variants=(Variant(when=When(), env={"TOKEN": "hunter2"}),))
        ),
        changed(with_env(), matrix=(Parameter(name="HF_TOKEN", values=("", "hunter2")),)),
    ],
)
def test_the_sdk_refuses_a_credential_before_it_uploads(spec: TaskSpec, tmp_path: Path) -> None:
    with pytest.raises(CallerError, match="TOKEN: looks like a credential"):
        pack(spec, tmp_path)


def test_a_stored_task_keeps_its_credential_but_gets_no_new_one() -> None:
    stored = with_env(HF_TOKEN="hunter2")
    validate(stored)
    check_credentials(with_env(HF_TOKEN="hunter2", RATE="2"), stored)
    with pytest.raises(CallerError, match="HF_TOKEN"):
        check_credentials(with_env(HF_TOKEN="hunter3"), stored)
