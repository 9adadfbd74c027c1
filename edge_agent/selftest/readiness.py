"""Keep track of which accelerators have passed a real computation."""

from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence

from edge_agent.selftest.computation import IN_IMAGE, DeviceCheck, with_image_failures
from edge_agent.selftest.result import Support
from intertie.base.values import changed
from intertie.model.pool import Device, NodeCapability
from intertie.model.requires import DEVICE_IMAGES
from serverlib.rules.capability.simulated import is_simulated


class DeviceReadiness:
    """Decides on which devices to compute, and remembers the results.

    Args:
        compute: Runs the computation on some devices.
        failures: The attribute's value before the agent restarted itself.
        image_failures: Likewise.

    Attributes:
        failures: Why each device has failed its last computation, by UUID.
        image_failures: Likewise, for the devices that fail only in an image. They stay in service.
        pending: The indexes of the devices that need a computation as soon as they are idle.
        busy: The indexes of the devices that compute now. A run must wait for them.
    """

    def __init__(
        self,
        compute: Callable[[Sequence[Device]], Awaitable[list[DeviceCheck]]],
        failures: Mapping[str, str],
        image_failures: Mapping[str, str],
    ) -> None:
        self._compute = compute
        self.failures = dict(failures)
        self.image_failures = dict(image_failures)
        self.pending: set[int] = set()
        self.busy: set[int] = set()

    def request(self, devices: Iterable[Device]) -> None:
        """Request a computation on some devices."""
        self.pending |= {each.index for each in devices if each.healthy and not is_simulated(each)}

    async def check(self, devices: Iterable[Device], idle: Collection[int]) -> None:
        """Compute on the idle devices that are pending or have failed before."""
        failed = self.failures | self.image_failures
        due = [d for d in devices if d.index in self.pending or d.uuid in failed]
        due = [device for device in due if device.index in idle]
        if not due:
            return
        self.busy.update(device.index for device in due)
        self.pending -= self.busy
        try:
            checks = await self._compute(due)
        finally:
            self.busy.clear()
        uuids = {device.index: device.uuid for device in due}
        for check in checks:
            for uuid in (uuids[index] for index in check.devices):
                self.failures.pop(uuid, None)
                self.image_failures.pop(uuid, None)
                if check.status != "failed":
                    continue
                if check.check == IN_IMAGE:
                    self.image_failures[uuid] = check.detail
                else:
                    self.failures[uuid] = f"a computation failed: {check.detail}"

    def limit(self, support: Support) -> Support:
        """Add the failures in an image to the result of a self-test."""
        return with_image_failures(support, self.image_failures.values())

    def withhold(self, node: NodeCapability) -> NodeCapability:
        """Mark the failed devices as unhealthy, and add the reasons to the node's problems."""
        failed = [device for device in node.devices if device.uuid in self.failures]
        problems = {f"device {device.index}": self.failures[device.uuid] for device in failed}
        if problem := self.limit(Support()).device_images:
            problems[DEVICE_IMAGES] = problem
            node = changed(node, sandbox_tags={**node.sandbox_tags, DEVICE_IMAGES: "false"})
        devices = (changed(d, healthy=False) if d in failed else d for d in node.devices)
        return changed(node, devices=tuple(devices), problems={**node.problems, **problems})
