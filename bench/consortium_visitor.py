"""In `bench.consortium`, the lab that will be lost also borrows. Its task is the *visitor*."""

from bench.consortium_sites import HEIR, LAB_TO_LOSE, TINY, Consortium, operator

SAVE_BYTES = 1 << 20
_SUBMIT = f"intertie submit --set placement.only=[{HEIR}]"
_SCRIPT = (
    f"head -c {SAVE_BYTES} /dev/urandom > $INTERTIE_CHECKPOINT_DIR/state; exec -a visitor sleep 1d"
)


def start_visitor(sites: Consortium) -> None:
    """Submit a task that keeps a checkpoint in the other lab, and never ends by itself."""
    sites.heads[LAB_TO_LOSE].run(
        f"{_SUBMIT} --name visitor --cpu 0.1 --memory 64MiB --disk 64MiB --workdir '' "
        f"--set checkpoint.interval=30s -- bash -c '{_SCRIPT}'"
    )


def find_processes(sites: Consortium) -> set[tuple[str, str]]:
    """Return the node and the PID of each process of the visitor."""
    return {
        (node.name, pid)
        for node in sites.nodes_of(HEIR)
        for pid in node.attempt("pgrep -f '^visitor 1d'").stdout.split()
    }


def borrow_once(sites: Consortium) -> None:
    """Run a short task in the other lab, whose own federation may be off."""
    sites.heads[LAB_TO_LOSE].run(f"{_SUBMIT} --name meanwhile {TINY} -- true")


def remove_lost_partner(sites: Consortium) -> None:
    """Assert that the visitor has stopped with its lease, and discard its data as the operator."""
    assert not find_processes(sites), "the visitor has outlived its lease"
    head = sites.heads[HEIR]
    partners = head.json(f"{operator(HEIR)} pool partner list")["partners"]
    (lost,) = (partner for partner in partners if partner["name"] == LAB_TO_LOSE)
    head.run(f"{operator(HEIR)} pool partner remove {LAB_TO_LOSE} --discard --yes")
    assert int(lost.get("stored_bytes", 0)) >= SAVE_BYTES, f"its checkpoint was not kept: {lost}"
