"""List and read the repositories of Hugging Face and ModelScope. All calls block.

The hubs' own clients download into a cache of their own, which knows neither the site cache nor the
node's limits. The requests for ModelScope are those of its client, modelscope_hub 0.5.
"""

import hashlib
import os
from collections.abc import Iterator
from itertools import count
from typing import TYPE_CHECKING, Any, NamedTuple
from urllib.parse import quote, urlencode

from edge_agent.data.listing import MAX_FILES, ListedFile
from edge_agent.data.worker.errors import response_error
from edge_agent.data.worker.web import HubFile
from intertie.errors import Reason, error
from intertie.model.site_network import HUBS, MIRROR_KINDS
from intertie.model.uris import HubUri

if TYPE_CHECKING:
    import httpx

MAX_MODEL_ENTRIES = 3_000
"""ModelScope cuts off the listing of a model at this length, and does not say so."""
PAGE_ENTRIES = 200


class HubListing(NamedTuple):
    """All files of a revision. If it `may_be_gated`, anyone can list them, but not read them."""

    files: list[ListedFile]
    version: str
    may_be_gated: bool


class HubRepository:
    """A repository, at the endpoint and with the token that the environment gives."""

    def __init__(self, client: "httpx.Client", uri: HubUri) -> None:
        kind = MIRROR_KINDS[HUBS[uri.scheme]]
        self.endpoint = (os.environ.get(kind.variables[0]) or kind.origin).rstrip("/")
        self._client = client
        self._uri = uri
        self._token = os.environ.get(kind.credential, "")
        self._headers = {"Authorization": f"Bearer {self._token}"} if self._token else {}


class HuggingFaceRepository(HubRepository):
    """Its version is a commit."""

    def list(self) -> HubListing:
        """List the revision of the URI. Raises the errors of huggingface_hub."""
        from huggingface_hub import HfApi  # The import takes longer than most S3 jobs

        info = HfApi(self.endpoint, token=self._token or False).repo_info(
            self._uri.repository,
            revision=self._uri.revision,
            repo_type=self._uri.kind,
            files_metadata=True,
            timeout=self._client.timeout.read,
        )
        files = []
        for each in getattr(info, "siblings", None) or ():
            name = each.rfilename
            sha256 = each.lfs.sha256 if each.lfs else ""
            version = sha256 or each.blob_id or info.sha or ""
            files.append(
                ListedFile(name=name, path=name, size=each.size, version=version, sha256=sha256)
            )
        return HubListing(files, info.sha or "", bool(getattr(info, "gated", False)))

    def open(self, name: str, version: str) -> HubFile:
        """Return a file of the `version` of a listing."""
        uri = self._uri
        prefix = "" if uri.kind == "model" else f"{uri.kind}s/"
        revision = quote(version or uri.revision, safe="")
        url = f"{self.endpoint}/{prefix}{uri.repository}/resolve/{revision}/{quote(name)}"
        return HubFile(self._client, url, self._headers)


class ModelScopeRepository(HubRepository):
    """A listing names no commit, so its version is a digest of its files' digests."""

    def __init__(self, client: "httpx.Client", uri: HubUri) -> None:
        super().__init__(client, uri)
        self._url = f"{self.endpoint}/api/v1/{uri.kind}s/{uri.repository}/repo"
        if self._token:
            self._headers["Cookie"] = f"m_session_id={self._token}"

    def list(self) -> HubListing:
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
                message = f"a repository with {limit} or more entries cannot be listed."
                raise error(Reason.TOO_LARGE, message, remedy="Copy it to a bucket or a volume.")
            yield from page
            if is_model or len(page) < PAGE_ENTRIES:
                return
