"""A workspace reserves the disk space that its home needs."""

from intertie.base.values import changed
from intertie.model.spec import CheckpointSpec, Kind, WorkspaceSpec
from intertie.model.task import CheckpointRef
from tests.support.federation import CoreHarness, make_node_class, make_spec, present


def test_a_workspace_that_resumes_a_large_home_requests_its_size() -> None:
    harness = CoreHarness()
    harness.connect(classes=(make_node_class(tags={"task_isolation": "sandbox"}),))
    spec = make_spec(kind=Kind.WORKSPACE, workspace=WorkspaceSpec(), checkpoint=CheckpointSpec())
    old = harness.task(harness.run_task(changed(spec, name="old")))
    size = 3 * present(old.spec).resources.filled().disk
    token = present(old.run).token
    home = CheckpointRef(step=1, manifest="a" * 64, size=size, token=token, committed_ms=1)
    spec = changed(spec, name="new", resume_from=str(old.name))
    new = harness.submit(spec, source=changed(old, checkpoint=home))
    assert present(new.spec).resources.disk == size
