"""Two labs. Each is a project that has a region as its home (docs/operate/home.md)."""

from pathlib import Path

from devcluster.admin import ADMIN, add_project
from devcluster.layout import PROJECT, Layout
from examples.demo.report import Report
from intertie import Client, PoolClient, load_spec
from intertie.base.timeouts import scaled
from intertie.base.values import changed
from intertie.errors import Reason, error
from intertie.model.home_agreement import HomeState
from intertie.model.lending import Lending
from intertie.model.states import TaskState
from intertie.model.task import Task
from intertie.sdk.projects import ProjectClient

HERE = Path(__file__).parent
HOME = "suzhou-core"
LENDER = "cn-guian"
LENDER_PROJECT = "guian-lab"


async def set_homes(layout: Layout, report: Report) -> None:
    """Let the operator and the project's manager of each lab agree on its home."""
    homes = {PROJECT: HOME, LENDER_PROJECT: LENDER}
    await add_project(layout, LENDER_PROJECT)
    async with Client.from_context(ADMIN, config=layout.context_file) as admin:
        for project, region in homes.items():
            policy = Lending(home_projects=(project,), notice=scaled(Lending().notice))
            async with PoolClient.from_context(region, config=layout.context_file) as pool:
                await pool.set_lending_policy(policy, "our own people come first")
            await ProjectClient(admin.connection).set_home(project, region)

        async def are_agreed() -> bool | None:
            regions = [await admin.get_region(name) for name in homes.values()]
            states = {home.state for region in regions for home in region.homes}
            return states == {HomeState.AGREED} or None

        await report.until("the labs to agree on their homes", are_agreed)
    report.note(f"Your lab owns {HOME}, and another lab owns {LENDER}. Both lend idle GPUs.")


async def start_own_work(client: Client, report: Report, *, gpus: int) -> Task:
    """Submit a colleague's job in the client's project, and return it once it runs."""
    spec = load_spec(HERE / "own-work.yaml")
    accelerators = changed(spec.resources.accelerators, count=gpus)
    spec = changed(spec, resources=changed(spec.resources, accelerators=accelerators))
    name = str((await client.create_task(spec, base=HERE)).name)

    async def running() -> Task | None:
        task = await client.get_task(name)
        if task.is_final or task.state is TaskState.HELD:
            raise error(Reason.WRONG_STATE, f"{name} is {task.state}. {task.message}")
        return task if task.state is TaskState.RUNNING else None

    return await report.until("the colleague's job to start", running)
