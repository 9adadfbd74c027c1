"""List and read the repositories of Hugging Face and ModelScope. All calls block.

The hubs' own clients lack the checks that a shared node needs (docs/internals/adr/0078-hubs.md).
The requests for ModelScope are those of its client, modelscope_hub 0.7.
"""

import hashlib
import os
import re
from collections.abc import Iterator
from itertools import count
from typing import TYPE_CHECKING, Any, NamedTuple
from urllib.parse import quote, urlencode, urlsplit

from edge_agent.run_files.transfer.listing import MAX_FILES, ListedFile
from edge_agent.run_files.transfer.worker.errors import response_error
from edge_agent.run_files.transfer.worker.web import HubFile
from intertie.errors import IntertieError, Reason, error
from intertie.model.site_network import HUBS, MIRROR_KINDS
from intertie.model.uris import HubUri

if TYPE_CHECKING:
    import httpx

MAX_MODEL_ENTRIES = 3_000
"""ModelScope cuts off the listing of a model at this length, and does not say so."""
PAGE_ENTRIES = 200
_COMMIT = re.compile(r"[0-9a-f]{40}")


class HubListing(NamedTuple):
    """All files of a revision. If it `may_be_gated`, anyone can list them, but not read them."""

    files: list[ListedFile]
    version: str
    may_be_gated: bool
    commit: str = ""


class HubRepository:
    """A repository, at the endpoint and with the token that the environment gives."""

    def __init__(self, client: httpx.Client, uri: HubUri) -> None:
        kind = MIRROR_KINDS[HUBS[uri.scheme]]
        self.endpoint = (os.environ.get(kind.variables[0]) or kind.origin).rstrip("/")
        self._client = client
        self._uri = uri
        self._token = os.environ.get(kind.credential, "")
        self._headers = {"Authorization": f"Bearer {self._token}"} if self._token else {}


class HuggingFaceRepository(HubRepository):
    """Its version is a commit."""

    def list(self, pin: str) -> HubListing:
        """List the commit `pin` if the hub has it, or else the revision of the URI.

        Raises IntertieError, or the errors of the client libraries.
        """
        from huggingface_hub import HfApi  # The import takes longer than most S3 jobs
        from huggingface_hub.errors import RevisionNotFoundError

        is_commit = bool(_COMMIT.fullmatch(pin))
        try:
            info = HfApi(self.endpoint, token=self._token or False).repo_info(
                self._uri.repository,
                revision=pin if is_commit else self._uri.revision,
                repo_type=self._uri.kind,
                timeout=self._client.timeout.read,
            )
        except RevisionNotFoundError:
            if not is_commit:
                raise
            return self.list("")
        commit = info.sha or ""
        files = []
        for entry in self._entries(commit or self._uri.revision):
            if entry["type"] == "file":
                name = entry["path"]
                sha256 = entry["lfs"]["oid"] if entry.get("lfs") else ""
                version = sha256 or entry["oid"]
                size = entry["size"]
                files.append(
                    ListedFile(name=name, path=name, size=size, version=version, sha256=sha256)
                )
        return HubListing(files, commit, bool(getattr(info, "gated", False)), commit)

    def _entries(self, revision: str) -> Iterator[dict[str, Any]]:
        """Page through the tree, because `repo_info` omits files of a large repository.

        These are the requests of `HfApi.list_repo_tree`, which has no timeout.
        """
        uri = self._uri
        url = f"{self.endpoint}/api/{uri.kind}s/{uri.repository}/tree/{quote(revision, safe='')}"
        query = "recursive=true&expand=false"
        total = 0
        while query:
            response = self._client.get(f"{url}?{query}", headers=self._headers)
            if not response.is_success:
                raise response_error(response)
            page = response.json()
            total += len(page)
            if total >= MAX_FILES:
                raise _too_many_entries(MAX_FILES)
            yield from page
            following = response.links.get("next")
            if following is None:
                return
            # A mirror can link to the hub itself, which must not get the mirror's token.
            query = urlsplit(following["url"]).query
        raise error(Reason.INVALID_FIELD, "the hub's listing does not name its next page.")

    def open(self, name: str, version: str) -> HubFile:
        """Return a file of the `version` of a listing."""
        uri = self._uri
        prefix = "" if uri.kind == "model" else f"{uri.kind}s/"
        revision = quote(version or uri.revision, safe="")
        url = f"{self.endpoint}/{prefix}{uri.repository}/resolve/{revision}/{quote(name)}"
        return HubFile(self._client, url, self._headers)


class ModelScopeRepository(HubRepository):
    """A listing names no commit, so its version is a digest of its files' digests."""

    def __init__(self, client: httpx.Client, uri: HubUri) -> None:
        super().__init__(client, uri)
        self._url = f"{self.endpoint}/api/v1/{uri.kind}s/{uri.repository}/repo"
        if self._token:
            self._headers["Cookie"] = f"m_session_id={self._token}"

    def list(self, _pin: str) -> HubListing:
        """List the revision of the URI. Raises IntertieError, or the errors of httpx."""
        files = []
        for entry in self._entries():
            if entry.get("Type") != "tree":
                name = entry["Path"]
                sha256 = entry.get("Sha256") or ""
                version = sha256 or entry["Revision"]
                size = entry["Size"]
                files.append(
                    ListedFile(name=name, path=name, size=size, version=version, sha256=sha256)
                )
        content = ascii(sorted((file.name, file.version) for file in files))
        return HubListing(files, hashlib.sha256(content.encode()).hexdigest(), True)

    def open(self, name: str, _version: str) -> HubFile:
        """Return a file. If its branch has changed it since the listing, its digest shows that."""
        query = urlencode({"Revision": self._uri.revision, "FilePath": name})
        return HubFile(self._client, f"{self._url}?{query}", self._headers)

    def _entries(self) -> Iterator[dict[str, Any]]:
        is_model = self._uri.kind == "model"
        limit = MAX_MODEL_ENTRIES if is_model else MAX_FILES
        total = 0
        for number in count(1):
            query: dict[str, str | int] = {"Revision": self._uri.revision, "Recursive": "True"}
            if not is_model:
                query |= {"PageNumber": number, "PageSize": PAGE_ENTRIES}
            url = f"{self._url}/{'files' if is_model else 'tree'}"
            response = self._client.get(url, params=query, headers=self._headers)
            if not response.is_success:
                raise response_error(response)
            body = response.json()
            if body.get("Code", 200) != 200:
                message = f"ModelScope answered: {str(body.get('Message'))[:200]}."
                raise error(Reason.NOT_FOUND, message)
            page = body["Data"]["Files"] or []
            total += len(page)
            if total >= limit:
                raise _too_many_entries(limit)
            yield from page
            if is_model or len(page) < PAGE_ENTRIES:
                return


def _too_many_entries(limit: int) -> IntertieError:
    message = f"a repository with {limit} or more entries cannot be listed."
    return error(Reason.TOO_LARGE, message, remedy="Copy it to a bucket or a volume.")
