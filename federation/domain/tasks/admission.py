"""Admission checks that depend on the federation's state. The server has validated the spec."""

from collections.abc import Callable, Mapping

from federation.domain.billing.payers import project_name_error
from federation.domain.billing.projects import Projects
from federation.domain.billing.quotas import QuotaTracker
from federation.domain.copies.regions import GONE
from federation.domain.effects import EffectBuffer
from federation.domain.membership.registry import RegionRecord, RegionRegistry
from federation.domain.routing.router import Router
from federation.domain.task_state.deadlines import is_past_deadline
from federation.domain.task_state.lifecycle import spec_of
from federation.domain.tasks.links import TaskLinks
from federation.domain.tasks.workspaces import WorkspaceTracker
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.model.inputs import items_of, volume_of, volume_requirements
from intertie.model.position import parse_position
from intertie.model.spec import HERE, PayloadRef, TaskSpec
from intertie.model.states import RegionState
from intertie.model.tags import suggestion
from intertie.model.task import Task
from intertie.model.task_updates import UpdateSettings
from intertie.model.texts import abbreviated
from intertie.model.validate.places import node_field_hint
from intertie.rules.residency.trust import TRUST_REMEDY


class Admission:
    """Decides whether a project may submit a spec.

    `check_service` takes a project and the spec of a service, and returns why it is rejected.
    """

    def __init__(
        self,
        effects: EffectBuffer,
        registry: RegionRegistry,
        router: Router,
        projects: Projects,
        quotas: QuotaTracker,
        check_service: Callable[[str, TaskSpec], IntertieError | None],
        workspaces: WorkspaceTracker,
        links: TaskLinks,
    ) -> None:
        self._workspaces = workspaces
        self._effects = effects
        self._registry = registry
        self._router = router
        self._projects = projects
        self._quotas = quotas
        self._links = links
        self._check_service = check_service

    def check(
        self, project: str, user: str, spec: TaskSpec, count: int, *, must_match: bool
    ) -> IntertieError | None:
        """Return why a submission is rejected, or None. This changes no state.

        Args:
            project: The project that submits.
            user: The member who owns the tasks.
            spec: A valid spec.
            count: The number of tasks to create.
            must_match: Whether to reject a spec that no current region could ever run.
        """
        records = self._registry.records
        rejection = (
            project_name_error(project, records)
            or origin_error(spec, records)
            or self._untrusted_error(project, spec)
            or self._no_home_error(project, spec)
            or self._projects.entitlement_error(project, spec)
            or (self._check_service(project, spec) if spec.service else None)
            or self._workspaces.name_error(project, spec)
            or (self._links.admission_error(project, spec) if spec.connect else None)
            or self._quotas.submit_error(project, user, spec, count)
        )
        if rejection is not None:
            return rejection
        return self._unmatched_error(project, spec) if must_match else None

    def check_new_payload(self, payload: PayloadRef | None) -> None:
        """Raise WRONG_STATE if all regions of a payload have gone since its upload.

        No task had the payload at that time, so they have not handed it over.
        """
        if payload is None or not payload.regions:
            return
        records = map(self._registry.records.get, payload.regions)
        if all(record is not None and record.state in GONE for record in records):
            raise error(
                Reason.WRONG_STATE,
                f"payload.regions: the task's command and files were uploaded to "
                f"{' and '.join(payload.regions)}, which left the federation.",
                remedy="Repeat the command with the original files. They then go to a member.",
            )

    def check_reopen(self, task: Task, count: int = 1) -> None:
        """Raise an `IntertieError` unless `count` FAILED tasks like this may be live again."""
        if rejection := self.check(task.project, task.user, spec_of(task), count, must_match=False):
            raise rejection
        if is_past_deadline(task, self._effects.now.utc_ms):
            raise invalid(
                "tolerance.deadline",
                "has passed; it counts from the first submission",
                remedy="Raise it with --set tolerance.deadline=DURATION.",
            )

    def check_start(self, workspace: Task) -> None:
        """Raise an `IntertieError` unless a workspace may start with its new spec."""
        spec = spec_of(workspace)
        project = workspace.project
        rejection = self._projects.entitlement_error(project, spec)
        rejection = rejection or self._untrusted_error(project, spec)
        if rejection := rejection or self._quotas.submit_error(project, workspace.user, spec, 0):
            raise rejection

    def check_update(self, task: Task, settings: UpdateSettings) -> None:
        """Raise an `IntertieError` unless the new settings in a task's spec could be submitted."""
        spec = spec_of(task)
        if settings.priority and (
            rejection := self._projects.entitlement_error(task.project, spec)
        ):
            raise rejection
        if settings.resources and (
            rejection := self._quotas.devices_error(task.project, task.user, spec)
        ):
            raise rejection
        if settings.placement and (
            rejection := self._untrusted_error(task.project, spec)
            or self._no_home_error(task.project, spec)
        ):
            raise rejection

    def check_still_matches(self, task: Task, settings: UpdateSettings) -> None:
        """Raise NO_MATCHING_REGION if an update excludes all regions that could run a task."""
        router = self._router
        now = self._effects.now
        spec = spec_of(task)
        if not router.could_ever(router.classes.of(spec, (), task.project), now):
            return  # It may take several updates to repair such a task.
        updated = router.classes.of(settings.applied_to(spec), (), task.project)
        if router.could_ever(updated, now):
            return
        _, detail = router.explain_no_match(updated, now)
        raise error(
            Reason.NO_MATCHING_REGION,
            f"{', '.join(settings.paths)}: no region could then run the task: {detail}.",
            remedy="The task is unchanged. Choose a value that a region can meet, or cancel it "
            f"and run: intertie task rerun {task.id} --set KEY=VALUE",
        )

    def with_volume_placement(self, project: str, spec: TaskSpec) -> TaskSpec:
        """Return a new task's spec, bound to the region whose volumes it means.

        A volume is known only by its name, which another region can take at any time. A spec that
        names its regions is not changed.

        Raises:
            IntertieError: INVALID_FIELD if the spec could mean the volumes of several regions.
        """
        placement = spec.placement
        names_regions = placement.only or (spec.service and spec.service.replicas.regions)
        if names_regions or not volume_requirements(spec, project):
            return spec
        regions = self._router.regions_with_volumes(project, spec, self._effects.now)
        home = self._projects.home(project)
        may_run_at_home = bool(home) and home not in placement.never
        if len(regions) > 1:
            raise _ambiguous_volume_error(
                f"several regions ({abbreviated(regions)}) have a volume of the same name, and "
                "their files can differ"
            )
        if not may_run_at_home:
            return _bound_to(spec, regions[0] if regions else self._sole_region(project, spec))
        # A region reports no volumes while their nodes are down, so the home may have them too.
        if regions and regions != [home]:
            raise _ambiguous_volume_error(
                f"{regions[0]} has a volume of this name, but is not the project's home ({home})"
            )
        stays = f"a task with a volume stays at its project's home ({home})"
        if set(placement.prefer) - {home}:
            raise invalid(
                "placement.prefer",
                f"names another region, but {stays}.",
                remedy="Remove it. If that region has your files, use `placement.only` instead.",
            )
        if self._router.is_outside_residency(project, spec, home, self._effects.now):
            raise _ambiguous_volume_error(f"{stays}, which its residency does not allow")
        return _bound_to(spec, home)

    def _sole_region(self, project: str, spec: TaskSpec) -> str:
        """Return the region that is meant by volumes which no region offers at present."""
        allowed = self._router.allowed_regions(project, spec, self._effects.now)
        if len(allowed) == 1:
            return allowed[0]
        names = sorted({volume_of(item)[0] for _, item in items_of(spec)} - {""})
        raise invalid(
            "placement.only",
            f"is required, because no region offers the task's volumes ({abbreviated(names)}) "
            f"to {project} now.",
            remedy="Check their names. To wait for the region that has your files, name it: "
            "--set 'placement.only=[REGION]'.",
        )

    def _untrusted_error(self, project: str, spec: TaskSpec) -> IntertieError | None:
        refusals = [self._router.refusal(project, region) for region in spec.placement.only]
        if not refusals or not all(refusals):
            return None
        records = self._registry.records
        if records.keys().isdisjoint(spec.placement.only):
            region = spec.placement.only[0]
            return invalid(
                "placement.only",
                f"the federation has no region {region!r}{suggestion(region, records)}",
                remedy=f"{node_field_hint('placement.only')} To see the regions, run: "
                "intertie region list",
            )
        remedy = f"Choose another region. {TRUST_REMEDY}"
        return error(Reason.RESIDENCY_VIOLATION, f"placement.only: {refusals[0]}.", remedy=remedy)

    def _no_home_error(self, project: str, spec: TaskSpec) -> IntertieError | None:
        """Refuse lists of nodes that no region would apply."""
        placement = spec.placement
        if not (placement.only_nodes or placement.never_nodes):
            return None
        field = "placement.only_nodes" if placement.only_nodes else "placement.never_nodes"
        home = self._projects.home(project)
        if not home:
            return invalid(
                field,
                f"lists nodes of the project's home, but {project} has no home",
                remedy="Remove it, and choose regions with placement.only or placement.never. "
                "To give the project a home, see docs/operate/home.md.",
            )
        is_allowed = home not in placement.never and home in (placement.only or (home,))
        if placement.only_nodes and not is_allowed:
            return invalid(
                field,
                f"lists nodes of the project's home, but the task's placement excludes {home}",
                remedy=f"Remove it, or allow {home} in placement.only and placement.never.",
            )
        return None

    def _unmatched_error(self, project: str, spec: TaskSpec) -> IntertieError | None:
        router, now = self._router, self._effects.now
        scheduling_class = router.classes.of(spec, (), project)
        if router.could_ever(scheduling_class, now):
            return None
        _, detail = router.explain_no_match(scheduling_class, now)
        return error(
            Reason.NO_MATCHING_REGION,
            f"No region could ever run this: {detail}.",
            remedy="Change the task as `intertie plan` advises, or omit --fail-if-unmatched to "
            "wait for a matching region.",
        )


def _bound_to(spec: TaskSpec, region: str) -> TaskSpec:
    placement = changed(spec.placement, only=(region,))
    if region not in placement.prefer and placement.prefer:
        placement = changed(placement, prefer=(), spill_after=0)
    elif placement.prefer:
        placement = changed(placement, prefer=(region,))
    return changed(spec, placement=placement)


def _ambiguous_volume_error(why: str) -> IntertieError:
    remedy = "Name the regions that have your files: --set 'placement.only=[REGION]'."
    return invalid("placement.only", f"is required, because {why}.", remedy=remedy)


def origin_error(spec: TaskSpec, records: Mapping[str, RegionRecord]) -> IntertieError | None:
    """Return an error if `latency.origin` names an unknown or removed region.

    Latency from such an origin is never measured, so the task would wait forever.
    """
    if spec.latency is None or not spec.latency.origin or parse_position(spec.latency.origin):
        return None
    if spec.latency.origin == HERE:
        return None if spec.latency.measured else _not_measured_error()
    known = tuple(r.id for r in records.values() if r.state is not RegionState.REMOVED)
    origin = spec.latency.origin
    if origin in known:
        return None
    return invalid(
        "latency.origin",
        f"the federation has no region {origin[:60]!r}{suggestion(origin, known)}",
        remedy="Use a region from `intertie region list`.",
    )


def unknown_region_warnings(spec: TaskSpec, records: Mapping[str, RegionRecord]) -> tuple[str, ...]:
    """Return a warning for each unknown region in a spec. It may still join later."""
    placement = spec.placement
    fields = {
        "placement.only": placement.only,
        "placement.never": placement.never,
        "placement.prefer": placement.prefer,
    } | {f"{field}.at": item.at for field, item in items_of(spec)}
    return tuple(
        _unknown_region_warning(field, region, records)
        for field, regions in fields.items()
        for region in regions
        if region not in records
    )


def _unknown_region_warning(field: str, region: str, records: Mapping[str, RegionRecord]) -> str:
    similar = suggestion(region, records)
    warning = f"{field}: unknown region {region!r}{similar}"
    hint = node_field_hint(field)
    return f"{warning}. {hint}" if hint and not similar else warning


def _not_measured_error() -> IntertieError:
    return invalid(
        "latency.measured",
        "is empty, but origin `here` needs measurements from the client",
        remedy="Submit with the intertie command or library, or name a region as latency.origin.",
    )
