"""Tokens, join requests and issued identities, stored in a ledger.

    enrollment/tokens/<id>              Token
    enrollment/joins/<id>               JoinRequest, for regions
    enrollment/identities/<SPIFFE ID>   Issuance, without spiffe://

Every change is one compare-and-swap. A retry with the same key finds its own record and succeeds.
The registry does not sign certificates; it calls the caller's `issue` function on each attempt.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace

from intertie.base.codec import decoder, encode
from intertie.base.interfaces import Clock
from intertie.errors import IntertieError, Reason, error
from intertie.identity.identity import Identity
from intertie.identity.join_string import JoinString, Purpose
from intertie.identity.requests import JoinRequest, JoinState, apply_decision
from intertie.identity.serials import credential_of, is_banned
from intertie.identity.spiffe import parse
from intertie.model.restore import CONFIRM_COMMAND, RestorePause
from serverlib.enrollment.ledger import EnrollmentLedger
from serverlib.enrollment.tokens import Redemption, StoredJoinToken, authenticate, check_new, redeem
from serverlib.etcd.errors import OutcomeUnknownError
from serverlib.etcd.interface import Absent, KeyEntry, Precondition, Remove, Unchanged, WriteKey
from serverlib.identity.bans import Bans
from serverlib.identity.issuance import Issuance, check_free, check_renewal, next_issuance

TOKENS, JOINS = "enrollment/tokens/", "enrollment/joins/"
IDENTITIES = "enrollment/identities/"
MAX_ATTEMPTS = 8
"""Maximum compare-and-swap attempts for one change."""

_token = decoder(StoredJoinToken)
_issuance = decoder(Issuance)
_request = decoder(JoinRequest)


@dataclass(frozen=True, slots=True, kw_only=True)
class Bearer:
    """The client that presents a token: the requested name, its key and its IP address."""

    subject: str
    key_sha256: str
    address: str


@dataclass(frozen=True, slots=True)
class Redeemed:
    """The records created by redeeming a token. A replay returns the same ones."""

    token: StoredJoinToken
    issuance: Issuance
    request: JoinRequest | None


IssueRecords = Callable[[StoredJoinToken], tuple[Issuance, JoinRequest | None]]
"""Builds the records for a new redemption."""


class Registry:
    """Reads and changes enrollment records.

    Names in `bans` are never issued. `get_pause` returns the server's pause after a restore.
    """

    def __init__(
        self,
        ledger: EnrollmentLedger,
        clock: Clock,
        bans: Bans | None = None,
        get_pause: Callable[[], RestorePause] = RestorePause,
    ) -> None:
        self._get_pause = get_pause
        self._ledger = ledger
        self._clock = clock
        self._bans = bans or Bans()

    @property
    def _now_ms(self) -> int:
        return self._clock.now().utc_ms

    async def create_token(self, token: StoredJoinToken) -> StoredJoinToken:
        """Store a new token. Raises INVALID_FIELD, or ALREADY_EXISTS if its ID is in use."""
        check_new(token)
        await self._purge_tokens()
        key = TOKENS + token.id
        written = await self._try_write((Absent(key),), (WriteKey(key, encode(token)),))
        existing = None if written else await self._ledger.get(key)
        if not written and (existing is None or _token(existing.value) != token):
            raise error(
                Reason.ALREADY_EXISTS,
                f"Token {token.id} was already created, and its secret cannot be shown again.",
                remedy="If you have lost it, create another token.",
            )
        return token

    async def tokens(self) -> Sequence[StoredJoinToken]:
        """Return all stored tokens, newest first."""
        listing = await self._ledger.list(TOKENS)
        tokens = [_token(entry.value) for entry in listing.entries]
        return sorted(tokens, key=lambda token: token.created_ms, reverse=True)

    async def invited_regions(self, trust_domain: str) -> set[str]:
        """Return the IDs of the regions for which a token exists that has not expired."""
        return {
            parse(token.subject, trust_domain).region or ""
            for token in await self.tokens()
            if token.purpose is Purpose.REGION and token.expires_ms > self._now_ms
        }

    async def token(self, presented: JoinString) -> StoredJoinToken:
        """Return a join string's token.

        Raises:
            IntertieError: JOIN_TOKEN_INVALID if the secret is wrong; WRONG_STATE during the pause
                after a restore, which may have undone the use or the revocation of an older token.
        """
        entry = await self._ledger.get(TOKENS + presented.token_id)
        token = authenticate(_token(entry.value) if entry is not None else None, presented.secret)
        if token.created_ms < self._get_pause().since_ms:
            raise error(
                Reason.WRONG_STATE,
                "The server was restored from a backup, and accepts no older join token yet.",
                remedy=f"Repeat this after its administrator has run: {CONFIRM_COMMAND}",
            )
        return token

    async def change_token(
        self, id_: str, change: Callable[[StoredJoinToken], StoredJoinToken]
    ) -> StoredJoinToken:
        """Update a token with `change` and return the result. Raises NOT_FOUND."""

        def update(value: bytes | None) -> bytes:
            if value is None:
                raise _not_found(f"joinTokens/{id_}")
            return encode(change(_token(value)))

        return _token(await self.update(TOKENS + id_, update))

    async def update(self, key: str, change: Callable[[bytes | None], bytes]) -> bytes:
        """Replace the value of a key, which may be absent, with `change(value)`, and return it."""
        for _ in range(MAX_ATTEMPTS):
            entry = await self._ledger.get(key)
            after = change(entry.value if entry is not None else None)
            if await self._try_write((_as_seen(key, entry),), (WriteKey(key, after),)):
                return after
        raise _contention_error(key)

    async def remove(self, key: str) -> None:
        """Remove a key."""
        await self._try_write((), (Remove(key),))

    async def values(self, prefix: str) -> Sequence[bytes]:
        """Return the values of all keys under a prefix."""
        return [entry.value for entry in (await self._ledger.list(prefix)).entries]

    async def value(self, key: str) -> bytes | None:
        """Return the value of a key, or None."""
        entry = await self._ledger.get(key)
        return entry.value if entry is not None else None

    async def check(self, presented: JoinString, bearer: Bearer) -> StoredJoinToken:
        """Raise the error that `redeem` would raise, without changing anything."""
        entry = await self._ledger.get(TOKENS + presented.token_id)
        redemption = self._redemption(entry, presented, bearer)
        if not redemption.is_replay:
            existing = await self._issuance(bearer.subject)
            self._check_free(_rival(existing, redemption.token), bearer)
        return redemption.token

    async def redeem(self, presented: JoinString, bearer: Bearer, issue: IssueRecords) -> Redeemed:
        """Use a token, and bind the name to the bearer's key in the same transaction.

        Raises:
            IntertieError: JOIN_TOKEN_INVALID, ALREADY_EXISTS or BANNED.
        """
        key, name = TOKENS + presented.token_id, _identity_key(bearer.subject)
        for _ in range(MAX_ATTEMPTS):
            entry, name_entry = await self._ledger.get(key), await self._ledger.get(name)
            redemption = self._redemption(entry, presented, bearer)
            assert entry is not None, "a redeemed token must exist"
            existing = _issuance(name_entry.value) if name_entry is not None else None
            if redemption.is_replay and existing is not None:
                self._check_free(existing, bearer)
                request = await self.request(presented.token_id)
                return Redeemed(redemption.token, existing, request)
            self._check_free(_rival(existing, redemption.token), bearer)
            issuance, request = issue(redemption.token)
            if existing is not None and existing.serial and not issuance.serial:
                issuance = existing  # a rejoining region keeps its certificate until approval
            preconditions: list[Precondition] = [_unchanged(entry), _as_seen(name, name_entry)]
            writes = [
                WriteKey(key, encode(redemption.token)),
                WriteKey(name, encode(next_issuance(existing, issuance))),
            ]
            if request is not None:
                preconditions.append(Absent(JOINS + request.id))
                writes.append(WriteKey(JOINS + request.id, encode(request)))
            if await self._try_write(tuple(preconditions), tuple(writes)):
                return Redeemed(redemption.token, issuance, request)
        raise _contention_error(presented.token_id)

    def _redemption(
        self, entry: KeyEntry | None, presented: JoinString, bearer: Bearer
    ) -> Redemption:
        return redeem(
            _token(entry.value) if entry is not None else None,
            presented.secret,
            key_sha256=bearer.key_sha256,
            subject=bearer.subject,
            address=bearer.address,
            now_ms=self._now_ms,
        )

    def _check_free(self, existing: Issuance | None, bearer: Bearer) -> None:
        if bearer.subject in self._bans.ids:
            raise error(
                Reason.BANNED,
                f"{bearer.subject} is permanently banned.",
                remedy="Choose another name.",
            )
        banned = existing is not None and is_banned(existing.serial, self._bans.serials)
        check_free(existing, bearer.subject, bearer.key_sha256, self._now_ms, is_banned=banned)

    async def purge_expired(self, prefix: str) -> None:
        """Delete the expired tokens and identities of the SPIFFE IDs that start with `prefix`."""
        now_ms, names = self._now_ms, (await self._ledger.list(_identity_key(prefix))).entries
        keys = [entry.key for entry in names if _issuance(entry.value).expires_ms < now_ms]
        tokens = (token for token in await self.tokens() if token.subject.startswith(prefix))
        keys += [TOKENS + token.id for token in tokens if token.expires_ms < now_ms]
        if keys:
            await self._try_write((), tuple(map(Remove, keys)))

    async def delete_tokens(self, subject: str) -> None:
        """Delete the tokens that were issued for one SPIFFE ID."""
        for token in await self.tokens():
            if token.subject == subject:
                await self._try_write((), (Remove(TOKENS + token.id),))

    async def _purge_tokens(self) -> None:
        for token in await self.tokens():
            if token.is_purgeable(self._now_ms):
                await self._try_write((), (Remove(TOKENS + token.id),))

    async def request(self, id_: str) -> JoinRequest | None:
        """Return a region's join request, or None."""
        entry = await self._ledger.get(JOINS + id_)
        return _request(entry.value) if entry is not None else None

    async def requests(self) -> Sequence[JoinRequest]:
        """Return all join requests, newest first."""
        listing = await self._ledger.list(JOINS)
        requests = [_request(entry.value) for entry in listing.entries]
        return sorted(requests, key=lambda request: (request.created_ms, request.id), reverse=True)

    async def decide(
        self,
        id_: str,
        state: JoinState,
        *,
        decider: str,
        reason: str,
        issue: Callable[[JoinRequest], Issuance] | None = None,
    ) -> JoinRequest:
        """Approve or reject a join request. Approval requires `issue`; rejection frees the name.

        Raises:
            IntertieError: NOT_FOUND, or WRONG_STATE if the opposite decision was already made.
        """
        assert (state is JoinState.APPROVED) == (issue is not None), (
            "issue is required for approval, and only then"
        )
        for _ in range(MAX_ATTEMPTS):
            entry = await self._ledger.get(JOINS + id_)
            if entry is None:
                raise _not_found(f"joins/{id_}")
            before = _request(entry.value)
            now_ms = self._now_ms
            after = apply_decision(before, state, decider=decider, reason=reason, now_ms=now_ms)
            if after is None:
                return before
            name = _identity_key(before.subject)
            name_entry = await self._ledger.get(name)
            writes: list[WriteKey | Remove] = [WriteKey(entry.key, encode(after))]
            if issue is not None:
                existing = _issuance(name_entry.value) if name_entry is not None else None
                writes.append(WriteKey(name, encode(next_issuance(existing, issue(before)))))
            elif name_entry is not None and not _issuance(name_entry.value).serial:
                writes.append(Remove(name))
            preconditions = (_unchanged(entry), _as_seen(name, name_entry))
            if await self._try_write(preconditions, tuple(writes)):
                return after
        raise _contention_error(id_)

    async def issuance(self, subject: str) -> Issuance | None:
        """Return the record of a SPIFFE ID, or None."""
        return await self._issuance(subject)

    async def identities(self) -> Sequence[Issuance]:
        """Return all identity records, sorted by SPIFFE ID."""
        listing = await self._ledger.list(IDENTITIES)
        return [_issuance(entry.value) for entry in listing.entries]

    async def renew(
        self, caller: Identity, key_sha256: str, issue: Callable[[], Issuance]
    ) -> Issuance:
        """Issue the next certificate of the caller. Raises PERMISSION_DENIED or RATE_LIMITED."""
        name = _identity_key(str(caller))
        for _ in range(MAX_ATTEMPTS):
            entry = await self._ledger.get(name)
            before = _issuance(entry.value) if entry is not None else None
            replay = check_renewal(before, caller, key_sha256, self._now_ms)
            if replay is not None:
                return replay
            after = replace(next_issuance(before, issue()), previous_serial=caller.serial)
            if await self._try_write((_as_seen(name, entry),), (WriteKey(name, encode(after)),)):
                return after
        raise _contention_error(str(caller))

    async def rebind(self, issuance: Issuance) -> Issuance:
        """Bind a name to a new key. The caller must have verified the member's identity.

        Raises:
            IntertieError: STORE_UNAVAILABLE if concurrent changes prevent the write.
        """
        return await self.reissue(issuance.subject, lambda _: issuance)

    async def reissue(self, subject: str, issue: Callable[[Issuance | None], Issuance]) -> Issuance:
        """Record the certificate that `issue` returns for the current record of a SPIFFE ID."""

        def update(value: bytes | None) -> bytes:
            before = _issuance(value) if value is not None else None
            return encode(next_issuance(before, issue(before)))

        return _issuance(await self.update(_identity_key(subject), update))

    async def _issuance(self, subject: str) -> Issuance | None:
        entry = await self._ledger.get(_identity_key(subject))
        return _issuance(entry.value) if entry is not None else None

    async def _try_write(
        self, preconditions: tuple[Precondition, ...], operations: tuple[WriteKey | Remove, ...]
    ) -> bool:
        """Run a transaction. Return False after a conflict or an unknown outcome."""
        try:
            return (await self._ledger.txn(preconditions, operations)).succeeded
        except OutcomeUnknownError:
            return False


def _rival(existing: Issuance | None, token: StoredJoinToken) -> Issuance | None:
    """Return the record that a new key would displace. A credential renews without that record."""
    is_added = existing is not None and token.replaces_key and credential_of(existing.serial)
    return None if is_added else existing


def _identity_key(subject: str) -> str:
    return IDENTITIES + subject.removeprefix("spiffe://")


def _unchanged(entry: KeyEntry) -> Precondition:
    return Unchanged(entry.key, entry.mod_revision)


def _as_seen(key: str, entry: KeyEntry | None) -> Precondition:
    return Absent(key) if entry is None else _unchanged(entry)


def _not_found(name: str) -> IntertieError:
    return error(
        Reason.NOT_FOUND,
        f"{name} does not exist.",
        remedy="List the existing ones to check the name.",
        metadata={"resource": name},
    )


def _contention_error(what: str) -> IntertieError:
    return error(
        Reason.STORE_UNAVAILABLE,
        f"{what[:120]} was modified concurrently {MAX_ATTEMPTS} times in a row.",
        remedy="Retry the request.",
    )
