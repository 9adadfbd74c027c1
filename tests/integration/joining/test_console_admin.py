"""The console's Administration section, over HTTP."""

import html
import re
from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest
from typer.testing import CliRunner

from federation.config import Config
from intertie.base.codec import encode
from intertie.cli.app import app
from intertie.rules.scheduling.rehearsal import (
    RehearsalMetric,
    RehearsalReport,
    RehearsalSeries,
    StrandedTasks,
)
from serverlib.config import load
from serverlib.gate import gate as change_gate
from tests.support.joining_harness import JoinHarness
from tests.support.waiting import eventually_sync

HTML = "<script>alert(1)</script>"


@pytest.fixture
def federation_flags(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    monkeypatch.setattr("serverlib.rpc.audit_trail.EVERY_S", 0.05)
    return ["console.listen=127.0.0.1:0", "currency=EUR"]


@pytest.fixture
def web(harness: JoinHarness) -> Iterator[httpx.Client]:
    with httpx.Client(trust_env=False, timeout=60, follow_redirects=True) as client:
        sign_in(harness, client, "admin.toml")
        yield client


def sign_in(harness: JoinHarness, web: httpx.Client, config: str) -> None:
    origin, token = harness.json("ui", config=config)["url"].split("/login#")
    web.base_url, web.headers["origin"] = origin, origin
    web.post("/login", data={"token": token}, follow_redirects=False)


def escapes(response: httpx.Response) -> bool:
    return html.escape(HTML) in response.text and HTML not in response.text


def form_of(response: httpx.Response) -> dict[str, str]:
    fields = dict(re.findall(r'<input [^>]*name="(\w+)" value="(.*?)"', response.text))
    return fields | {"max_priority": re.findall(r'value="(\w+)" selected', response.text)[0]}


def test_regions_are_invited_approved_and_rejected(harness: JoinHarness, web: httpx.Client) -> None:
    invite = {"action": "invite", "role": "region", "subject": "region"}
    for region, decision, state in (("eu", "approve", "APPROVED"), ("us", "reject", "REJECTED")):
        page = web.post("/admin/joins/token", data=invite | {"region": region}).text
        (token,) = re.findall(r"intertie join (\S+)", page)
        printed = harness.join_region(token, harness.path / region, "--no-wait").output
        page = web.get("/admin/joins").text
        assert re.findall(r"fingerprint.*: (\w{64})", printed)[0] in page
        (join,) = set(re.findall(r'name="subject" value="(.*?)"', page))
        form = {"action": decision, "subject": join, "reason": HTML}
        assert escapes(web.post("/admin/joins", data=form))
        joins = harness.json("region", "list", "--all")["joins"]
        assert joins[0]["state"].endswith(state)
    refused = web.post("/admin/joins/token", data=invite | {"region": HTML})
    assert refused.status_code == 400
    assert escapes(refused)

    harness.join_user()
    sign_in(harness, web, "ann.toml")
    for path in ("joins", "rehearsals", "audit"):
        assert web.get(f"/admin/{path}").status_code == 403
    for url, form in (
        ("joins", {"action": "approve", "subject": join}),
        ("joins/token", invite | {"role": "admin", "member": "x"}),
        ("projects/demo/edit", {"action": "save", "weight": "9"}),
    ):
        assert web.post(f"/admin/{url}", data=form).status_code == 403


def test_a_project_form_changes_only_what_was_edited(
    harness: JoinHarness, web: httpx.Client
) -> None:
    new = form_of(web.get("/admin/projects/new"))
    new |= {"name": "vision", "monthly_budget": "500 EUR", "stored_bytes": "1234567"}
    assert "500.00 EUR" in web.post("/admin/projects/new", data=new).text
    assert "already exists" in web.post("/admin/projects/new", data=new | {"weight": "2"}).text

    url = "/admin/projects/vision/edit"
    form = form_of(web.get(url))
    harness.cli("project", "update", "vision", "--weight", "7")  # while the form is open
    for name in ("monthly_budget", "device_millis", "queued_tasks", "weight", "payer"):
        refused = web.post(url, data=form | {name: HTML})
        assert 'aria-invalid="true"' in refused.text, name
        assert escapes(refused)
    web.post(url, data=form | {"device_millis": "2.5", "monthly_budget": ""})
    project = harness.json("project", "show", "vision")
    assert project["weight"] == 7
    assert "monthly_budget" not in project
    assert int(project["quotas"]["device_millis"]) == 2500
    assert int(project["quotas"]["stored_bytes"]) == 1234567


def test_the_audit_log_is_filtered_and_paged_newest_first(
    web: httpx.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("federation.console.pages.admin.AUDIT_PAGE_SIZE", 2)
    monkeypatch.setattr("serverlib.rpc.log.PAGE", 3)
    for weight, n in enumerate((1, 2, 3, 4, 4), 1):
        form = {"action": "save", "name": f"p{n}", "weight": str(weight), "reason": HTML}
        web.post("/admin/projects/new", data=form)

    def read_pages() -> list[tuple[str, str]]:
        rows, links = [], ["?action=CreateProject"]
        while links:
            page = web.get(f"/admin/audit{html.unescape(links[0])}")
            assert HTML not in page.text
            rows += re.findall(r'status-(\w+)">.*?"projects/(p\d)"', page.text, re.DOTALL)
            links = re.findall(r'rel="next" href="(.*?)"', page.text)
        return rows

    expected = [("red", "p4"), *(("green", f"p{n}") for n in (4, 3, 2, 1))]
    eventually_sync(lambda: read_pages() == expected, what="all outcomes")
    assert escapes(web.get("/admin/audit?subject=p1&since=2020-01-01"))
    for query in ("until=2020-01-01", "since=2999-01-01", "kind=refused&subject=p1", "actor=eve"):
        assert "No matching entries" in web.get(f"/admin/audit?{query}").text, query
    for query in ("since=x", "kind=x", "page=x", "since=2021-01-01&until=2020-01-01"):
        assert web.get(f"/admin/audit?{query}").status_code == 400, query


def test_a_rehearsal_is_shown_with_and_without_a_report(
    harness: JoinHarness, web: httpx.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    texts = (HTML,)
    report = RehearsalReport(
        source=HTML,
        duration_ms=60_000,
        tasks=1,
        seeds=2,
        changes=texts,
        harms=texts,
        notes=texts,
        summary=HTML,
        metrics=(RehearsalMetric(HTML, "s", 1, 2, 0.5),),
        stranded=(StrandedTasks(HTML, HTML, 1, texts),),
        series=(RehearsalSeries(HTML, (1, 2), (3, 4)),),
    )
    for script in ("exit 1", 'cat >/dev/null; echo "$0"'):
        monkeypatch.setattr(change_gate, "COMMAND", ("sh", "-c", script, encode(report).decode()))
        harness.cli(
            "admin", "router", "set", "router.risk_penalty=20", "--reason", "x", "--force", HTML
        )
    links = re.findall(r'href="(/admin/rehearsals/.*?)"', web.get("/admin/rehearsals").text)
    complete, failed = map(web.get, links)
    assert escapes(complete)
    assert "+1s ± 0.5s *" in complete.text
    assert escapes(failed)
    assert "rehearsal failed" in failed.text


def test_federation_init_enables_the_console(tmp_path: Path) -> None:
    def init(name: str, *options: str) -> str:
        required = ["--host", "a.example", "--jurisdiction", "DE", "--currency", "EUR"]
        argv = ["server", "federation", "init", "--dir", str(tmp_path / name), *required, *options]
        return (
            CliRunner().invoke(app, argv, env={"INTERTIE_CONFIG": f"{tmp_path}/{name}.toml"}).output
        )

    tls = ("--console-cert", __file__, "--console-key", __file__)
    init("local", "--console", "http://localhost:8080")
    init("public", "--console", "https://a.example", *tls)
    for name, listen in (("local", "127.0.0.1:8080"), ("public", "0.0.0.0:443")):
        config = load(Config, file=tmp_path / name / "config.toml", environment={})
        assert config.console.listen == listen
    assert "is not https" in init("x", "--console", "http://a.example:8080")
    assert "--console-cert" in init("x", "--console", "https://a.example")
    assert "--console-cert" in init("x", *tls)
    assert not (tmp_path / "x").exists()
