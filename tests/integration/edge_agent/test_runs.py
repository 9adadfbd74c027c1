"""Runs with real processes, from the start command to the final update."""

from hashlib import sha256

import pytest

from intertie.base.values import changed
from intertie.model.states import Outcome, RunState
from intertie.model.task import CheckpointRef
from serverlib.model.evidence import Evidence
from serverlib.rules.failure.signature import digest_of_tail
from tests.support.edge_agent_harness import Agent, Site
from tests.support.processes import task_pids
from tests.support.stored_trees import read_tree, stored_outputs
from tests.support.waiting import eventually

MIB = 1 << 20


async def test_end_is_reported_after_samples(site: Site, agent: Agent) -> None:
    command = site.command("/bin/true")
    site.region.send("n1", command)
    end = await site.region.ended(command)
    assert (end.exit_code, end.signal, dict(end.evidence)) == (0, 0, {})
    record = site.region.record(command)
    assert record.samples[-1].final
    assert record.run_ms == end.boot_ms
    assert record.states[-1] is RunState.ENDED


async def test_acknowledged_run_is_purged_from_node(site: Site, agent: Agent) -> None:
    command = site.python("print('x')")
    site.region.send("n1", command)
    await site.region.ended(command)
    directories = agent.live.directories
    await eventually(lambda: not list((directories.state / "runs").iterdir()))
    journal = directories.supervisor / "journal.log"
    await eventually(lambda: b'["gone"' in journal.read_bytes().splitlines()[-1])


async def test_exit_code_is_reported(site: Site, agent: Agent) -> None:
    command = site.command("exit 7", shell=True)
    site.region.send("n1", command)
    end = await site.region.ended(command)
    assert end.exit_code == 7
    assert dict(end.evidence) == {}


async def test_failure_log_tail_is_reported_only_as_digest(site: Site, agent: Agent) -> None:
    command = site.command("echo progress; echo no such key: secret >&2; exit 7", shell=True)
    site.region.send("n1", command)
    end = await site.region.ended(command)
    assert dict(end.evidence) == {Evidence.TAIL: digest_of_tail(b"no such key: secret")}


async def test_missing_executable_reports_enoent(site: Site, agent: Agent) -> None:
    command = site.command("no-such-program")
    site.region.send("n1", command)
    end = await site.region.ended(command)
    assert end.evidence[Evidence.ERRNO] == "ENOENT"
    assert end.exit_code is None


async def test_invalid_executable_reports_enoexec(site: Site, agent: Agent) -> None:
    digest = await site.region.blobs.put(b"\x00\x01 no program")
    command = site.command("./junk", **site.files(("junk", digest, 13, 0o755)))
    site.region.send("n1", command)
    end = await site.region.ended(command)
    assert end.evidence[Evidence.ERRNO] == "ENOEXEC"


async def test_task_is_stopped_at_timeout(site: Site, agent: Agent) -> None:
    command = site.command("sleep", "60", timeout_ms=300)
    site.region.send("n1", command)
    end = await site.region.ended(command)
    assert Evidence.TIMEOUT in end.evidence
    assert 300 <= end.boot_ms < 10_000


async def test_task_ignoring_sigterm_is_killed(site: Site, agent: Agent) -> None:
    command = site.command("trap '' TERM; echo deaf; while :; do sleep 1; done", shell=True)
    site.region.send("n1", command)
    await site.wait_output("n1", command, b"deaf")
    site.region.stop_run("n1", command, notice_ms=300)
    end = await site.region.ended(command)
    assert end.signal == 9
    assert end.evidence[Evidence.STOPPED] == "the test says so"


async def test_stop_writes_notice_first(site: Site, agent: Agent) -> None:
    command = site.command(
        "trap 'cat \"$INTERTIE_NOTICE_FILE\"; exit 3' TERM; echo up; while :; do sleep 0.1; done",
        shell=True,
    )
    site.region.send("n1", command)
    await site.wait_output("n1", command, b"up")
    site.region.stop_run("n1", command, notice_ms=20_000)
    end = await site.region.ended(command)
    assert end.exit_code == 3
    assert b'"by": "STOP"' in await site.output(command)
    assert RunState.STOPPING in site.region.record(command).states


async def test_stop_of_unknown_run_reports_it_lost(site: Site, agent: Agent) -> None:
    command = site.command("/bin/true")
    site.region.stop_run("n1", command)
    end = await site.region.ended(command)
    assert Evidence.LOST in end.evidence
    assert end.boot_ms == 0


async def test_thousand_children_are_killed_with_task(site: Site, agent: Agent) -> None:
    code = (
        "import os, time\n"
        "for _ in range(1000):\n"
        "    if os.fork() == 0:\n"
        "        time.sleep(300)\n"
        "print('forked', flush=True)\n"
    )
    command = site.python(code, memory=2 << 30)
    site.region.send("n1", command)
    end = await site.region.ended(command, within_s=60)
    assert end.exit_code == 0
    assert int(end.evidence[Evidence.LEFTOVERS]) >= 900
    assert not task_pids(command.task)


async def test_daemonized_process_is_killed_with_task(site: Site, agent: Agent) -> None:
    code = (
        "import os, time\n"
        "if os.fork() == 0:\n"
        "    os.setsid()\n"
        "    if os.fork() == 0:\n"
        "        time.sleep(300)\n"
        "    os._exit(0)\n"
        "time.sleep(0.3)\n"
    )
    command = site.python(code)
    site.region.send("n1", command)
    end = await site.region.ended(command)
    assert end.exit_code == 0
    assert not task_pids(command.task)


@pytest.mark.parametrize("directory", ["WORK_DIR", "OUTPUT_DIR", "CHECKPOINT_DIR", "SCRATCH"])
async def test_task_exceeding_disk_limit_is_stopped(
    site: Site, agent: Agent, directory: str
) -> None:
    code = (
        "import os, time\n"
        f"os.chdir(os.environ['INTERTIE_{directory}'])\n"
        "for number in range(100):\n"
        "    open(f'{number}', 'wb').write(b'x' * (1 << 20))\n"
        "time.sleep(60)\n"
    )
    command = site.python(code, disk=8 * MIB)
    site.region.send("n1", command)
    end = await site.region.ended(command)
    assert Evidence.DISK in end.evidence


async def test_log_is_bounded_and_keeps_offsets(site: Site) -> None:
    agent = site.agent(task__log_bytes="1MiB")
    await agent.up()
    await site.region.attached("n1")
    code = (
        "import os\n"
        "block = b'y' * 65535 + b'\\n'\n"
        "for _ in range(1024):\n"
        "    os.write(1, block)\n"
        "os.write(1, b'the end')\n"
    )
    command = site.python(code)
    site.region.send("n1", command)
    end = await site.region.ended(command, within_s=60)
    assert end.exit_code == 0
    record = site.region.record(command)
    assert record.log[-1].end.stdout == 64 * MIB + len(b"the end")
    assert record.output().endswith(b"the end")
    assert record.log[0].start.stdout == 0
    assert len(record.output()) < 64 * MIB


async def test_task_may_delete_its_work_directory(site: Site, agent: Agent) -> None:
    command = site.command('rm -rf "$INTERTIE_WORK_DIR" || true; echo gone', shell=True)
    site.region.send("n1", command)
    end = await site.region.ended(command)
    assert end.exit_code == 0
    assert await site.output(command) == b"gone\n"


async def test_memory_limit_violation_reports_oom(site: Site, agent: Agent) -> None:
    code = "held = []\nwhile True: held.append(bytearray(1 << 22))"
    command = site.python(code, memory=48 * MIB)
    site.region.send("n1", command)
    end = await site.region.ended(command)
    assert Evidence.OOM in end.evidence


async def test_outputs_are_uploaded_and_missing_one_is_reported(site: Site, agent: Agent) -> None:
    code = 'cd "$INTERTIE_OUTPUT_DIR"; echo one > a.txt; mkdir d; echo two > d/b.txt'
    command = site.command(code, shell=True, outputs=("a.txt", "d", "c.txt"))
    site.region.send("n1", command)
    end = await site.region.ended(command)
    (tree,) = end.outputs
    files = await read_tree(site.region.blobs.get, tree.sha256)
    assert files == {"a.txt": b"one\n", "d/b.txt": b"two\n"}
    assert "c.txt" in end.evidence[Evidence.OUTPUT]


@pytest.mark.parametrize(("runs", "size"), [(1, 64 * MIB), (4, 8 * MIB)], ids=["chunks", "runs"])
async def test_equal_content_is_uploaded_concurrently(
    site: Site, agent: Agent, runs: int, size: int
) -> None:
    code = f'head -c {size} /dev/zero > "$INTERTIE_OUTPUT_DIR/a"'
    commands = [site.command(code, shell=True, disk=128 * MIB) for _ in range(runs)]
    for command in commands:
        site.region.send("n1", command)
    for command in commands:
        end = await site.region.ended(command)
        assert dict(end.evidence) == {}
        (file,) = await stored_outputs(site.region.blobs, end.outputs)
        assert file.sha256 == sha256(bytes(size)).hexdigest()


async def test_many_large_outputs_share_their_chunks_with_the_snapshot(
    site: Site, agent: Agent
) -> None:
    code = 'cd "$INTERTIE_OUTPUT_DIR"; seq 1300000 > 0; for n in $(seq 300); do ln 0 $n; done'
    code += '; cp 0 "$INTERTIE_CHECKPOINT_DIR"'
    command = site.command(code, shell=True, disk=128 * MIB, checkpoint_interval_ms=10**6)
    site.region.send("n1", command)
    tree, _ = (await site.region.ended(command)).outputs
    files = await stored_outputs(site.region.blobs, [tree])
    content = "".join(f"{n}\n" for n in range(1, 1_300_001)).encode()
    assert [file.sha256 for file in files] == [sha256(content).hexdigest()] * 301
    saved = site.region.record(command).checkpoint
    assert saved is not None
    own, shared = [await site.region.blobs.tree(each) for each in (tree.sha256, saved.manifest)]
    assert own.keys() - shared.keys() == {tree.sha256}


async def test_wrong_bytes_of_another_run_do_not_fail_an_upload(site: Site, agent: Agent) -> None:
    digest, node = sha256(bytes(MIB)).hexdigest(), str(site.pki.spiffe_id("eu:node/n1"))
    unfinished = await site.region.blobs.begin(digest, MIB, owner=node)
    await unfinished.append(0, b"a file that changed")
    command = site.command(f'head -c {MIB} /dev/zero > "$INTERTIE_OUTPUT_DIR/a"', shell=True)
    site.region.send("n1", command)
    end = await site.region.ended(command)
    assert dict(end.evidence) == {}
    assert await site.region.blobs.get(digest, MIB) == bytes(MIB)


async def test_sparse_outputs_above_disk_limit_fail_task(site: Site, agent: Agent) -> None:
    code = 'cd "$INTERTIE_OUTPUT_DIR"; mkdir a b; cd a; seq 9 | xargs truncate -s 32M'
    command = site.command(code, shell=True, outputs=("a", "b"), disk=128 * MIB)
    site.region.send("n1", command)
    end = await site.region.ended(command)
    assert end.outputs == ()
    assert "resources.disk" in end.evidence[Evidence.OUTPUT]


async def test_output_symlink_is_not_followed(site: Site, agent: Agent) -> None:
    command = site.command('ln -s /etc/passwd "$INTERTIE_OUTPUT_DIR/a"', shell=True, outputs=("a",))
    site.region.send("n1", command)
    end = await site.region.ended(command)
    assert end.outputs == ()
    assert Evidence.OUTPUT in end.evidence


async def test_failed_task_does_not_report_missing_output(site: Site, agent: Agent) -> None:
    command = site.command("exit 2", shell=True, outputs=("a",))
    site.region.send("n1", command)
    end = await site.region.ended(command)
    assert end.exit_code == 2
    assert Evidence.OUTPUT not in end.evidence


async def test_task_environment_excludes_agent_variables(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("AGENT_SECRET", "s3cret")
    agent = site.agent(task_path="/opt/tools/bin")
    await agent.up()
    await site.region.attached("n1")
    command = site.command("/usr/bin/env", env={"MINE": "1", "MASTER_PORT": "1"})
    site.region.send("n1", command)
    printed = (await site.output(command)).decode()
    values = dict(line.split("=", 1) for line in printed.splitlines())
    assert values["INTERTIE_TASK"] == command.task
    assert values["INTERTIE_WORK_DIR"] == values["HOME"] == "/intertie/work"
    assert values["INTERTIE_OUTPUT_DIR"] == "/intertie/out"
    assert values["INTERTIE_CHECKPOINT_DIR"] == "/intertie/checkpoint"
    assert values["INTERTIE_SCRATCH"] == "/intertie/scratch"
    assert values["PATH"].startswith("/opt/tools/bin:")
    assert values["CUDA_VISIBLE_DEVICES"] == ""
    assert values["MINE"] == "1"
    assert values["MASTER_PORT"] == values["PET_MASTER_PORT"] == "1"
    assert "AGENT_SECRET" not in values


async def test_live_log_is_followed_by_offset(site: Site, agent: Agent) -> None:
    command = site.command("echo one; sleep 0.5; echo two; sleep 60", shell=True)
    site.region.send("n1", command)
    await site.wait_output("n1", command, b"one")
    await site.region.read("n1", command, wait_ms=10_000)
    assert site.region.record(command).output() == b"one\ntwo\n"
    site.region.stop_run("n1", command, outcome=Outcome.CANCELLED)
    await site.region.ended(command)


async def test_a_stored_merged_gang_does_not_resume(site: Site, agent: Agent) -> None:
    command = site.command("true", nodes=2, master="127.0.0.1:29500")
    saved = CheckpointRef(step=1, manifest="b" * 64, size=7, token=command.token, committed_ms=1)
    site.region.send("n1", changed(command, checkpoint=saved))
    assert "gang.shared" in (await site.region.ended(command)).evidence[Evidence.STAGING_USER]


async def test_log_read_of_unknown_run_is_not_found(site: Site, agent: Agent) -> None:
    chunk = await site.region.read("n1", site.command("/bin/true"))
    assert chunk.error == "NOT_FOUND"


async def test_oversized_argument_reports_e2big(site: Site, agent: Agent) -> None:
    command = site.command("/bin/echo", "x" * 200_000)
    site.region.send("n1", command)
    end = await site.region.ended(command)
    assert end.evidence[Evidence.ERRNO] == "E2BIG"


async def test_a_command_gets_the_variables_of_the_node(site: Site, agent: Agent) -> None:
    command = site.command("${TOOL}", "-d", "${INTERTIE_CHECKPOINT_DIR}", env={"TOOL": "test"})
    site.region.send("n1", command)
    assert (await site.region.ended(command)).exit_code == 0


async def test_oversized_environment_reports_e2big(site: Site, agent: Agent) -> None:
    command = site.command("/bin/true", env={f"V{n}": "x" * 100_000 for n in range(20)})
    site.region.send("n1", command)
    end = await site.region.ended(command)
    assert end.evidence[Evidence.ERRNO] == "E2BIG"


async def test_user_ids_limit_the_runs_and_own_rules_explain_a_failure(site: Site) -> None:
    rules = site.root / "rules.toml"
    rules.write_text(
        '[[rule]]\nclass = "HARDWARE"\nconfidence = 0.9\n'
        'summary = "a pump"\npatterns = "no coolant"'
    )
    await site.agent(uid_count=1, diagnosis__rules=str(rules)).up()
    await site.region.attached("n1")
    script = "echo no coolant; until [ -e go ]; do sleep 0.05; done; false"
    first = site.command(script, shell=True)
    second = site.command("/bin/true")
    site.region.send("n1", first)
    await site.wait_output("n1", first, b"no coolant")
    site.region.send("n1", second)
    assert (await site.region.ended(second)).evidence.keys() == {Evidence.NO_SLOT}
    (site.agents[0].directory(first) / "work" / "go").touch()
    diagnosis = (await site.region.ended(first)).diagnosis
    assert diagnosis is not None
    assert "a pump" in diagnosis.summary
