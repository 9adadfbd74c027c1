"""Guards of what several replicas share: who takes the shards, when, and who may write."""

from tests.simulation.mutants.rewriting import Cut, Mutant

_HOLDING = "intertie.runtime.ownership:Holding"
_DATABASE = "intertie.twin.replicas.database:Database"
_DISK = "intertie.twin.engine.disk:Disk"

_TAKE = "yield Take({shard: self._held(shard) for shard in self._shards})"
_HEADS = "self.heads = {shard: self._took[shard] for shard in self._shards}"
_READ = "yield Read()"
_READ_FIRST = f"{_READ}\n    {_TAKE}\n    {_HEADS}"

MUTANTS = (
    Mutant(
        "reads_before_it_takes",
        "a new owner reads a shard only after it has bumped its epoch",
        ("I13", "I1", "I14", "OWN"),
        (Cut(f"{_HOLDING}.loading", f"{_TAKE}\n    {_HEADS}\n    {_READ}", _READ_FIRST),),
    ),
    Mutant(
        "takes_back_what_was_taken",
        "an owner that was fenced leaves its shards to whoever took them",
        ("I5",),
        (
            Cut(f"{_HOLDING}.is_over", "return self._gives_way", "return False"),
            Cut(f"{_HOLDING}._held", "if self._gives_way", "if False"),
        ),
    ),
    Mutant(
        "compares_no_shard_epoch",
        "a commit is refused unless the shard is at its epoch and number",
        ("I5",),
        (
            Cut(
                f"{_DISK}._check_fence",
                "head = self.heads.get(commit.shard)",
                "return",
            ),
        ),
    ),
    Mutant(
        "compares_without_a_lock",
        "the epoch is compared under the lock for which the next owner's bump waits",
        ("I5",),
        (
            Cut(
                f"{_DATABASE}._is_locked",
                "return not self._locked.isdisjoint(shards)",
                "return False",
            ),
        ),
    ),
    Mutant(
        "grants_a_lease_without_its_shard",
        "a lease leaves only with a commit that holds the shard's row",
        ("I2a", "I13"),
        (Cut("federation.domain.regions.sessions:Regions._renew", "core.emit(Hold(0))", "pass"),),
    ),
)
