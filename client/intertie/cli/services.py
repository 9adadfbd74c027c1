"""`intertie service`: deploy, inspect, scale and delete services, and manage their API keys."""

import asyncio
import shlex
from functools import partial
from typing import Annotated, Any, NamedTuple

import typer

from intertie.base.values import changed
from intertie.cli import printing
from intertie.cli.clients import call_api, open_client, trust_domain_of_context
from intertie.cli.errors import print_error
from intertie.cli.options import Format, Output, Project, Verbose, WaitTimeout
from intertie.cli.printing import Column, RelatedList, View, print_lines, print_notice, print_result
from intertie.cli.service_open import open_service
from intertie.cli.tasks import inline
from intertie.cli.tasks.local_checks import warn_about_mistakes
from intertie.cli.tasks.log_tail import show_stderr_tail
from intertie.cli.tasks.logs import Since, Tail, Timestamps, log_query, member_log
from intertie.cli.tasks.merged_logs import print_logs
from intertie.cli.tasks.plan_view import print_price
from intertie.cli.tasks.specs import Changes, TaskFile, read_task
from intertie.cli.tasks.transfer_progress import transfer_progress
from intertie.errors import Exit, IntertieError, invalid
from intertie.formats.run_status import format_status
from intertie.formats.scaling import format_scaling
from intertie.formats.text import format_time
from intertie.model.service_routes import MODEL_ENDPOINT, KeyUsage
from intertie.model.services import (
    Replica,
    ReplicaState,
    RevisionState,
    Service,
    ServiceKey,
    ServiceRegion,
)
from intertie.model.spec import Kind, ServiceProtocol
from intertie.sdk.ca_bundle import write_ca_bundle
from intertie.sdk.calls.services import DEFAULT_KEY
from intertie.sdk.client import Client
from intertie.sdk.contexts import config_path
from intertie.sdk.protojson import json_of

app = typer.Typer(no_args_is_help=True, help="Deploy and manage services.")
keys = typer.Typer(no_args_is_help=True, help="Create, list and revoke the API keys of a service.")
app.add_typer(keys, name="key")
app.command("open")(open_service)

_SLOW_START_MS = 10_000

Name = Annotated[str, typer.Argument(metavar="SERVICE", help="Name of the service.")]
KeyName = Annotated[str, typer.Argument(metavar="KEY", help="Name of the key.")]
Wait = Annotated[bool, typer.Option("--wait/--no-wait", help="Wait until the revision is ready.")]


SERVICES: View[Service] = View(
    "services",
    [
        Column("NAME", lambda service: service.name),
        Column("REVISION", lambda service: str(service.newest.number)),
        Column("STATE", lambda service: service.newest.state),
        Column("READY", lambda s: f"{s.count_ready()}/{sum(site.desired for site in s.regions)}"),
        Column("REGIONS", lambda service: ",".join(site.region for site in service.regions)),
    ],
    lambda service: service.name,
    json_of,
)
KEYS: View[ServiceKey] = View(
    "keys",
    [
        Column("KEY", lambda key: key.id),
        Column("CREATED", lambda key: format_time(key.created_ms)),
        Column("REQUESTS/MIN", lambda key: str(key.requests_per_minute or "-")),
    ],
    lambda key: key.id,
    json_of,
)


class _UsageRow(NamedTuple):
    key: str
    region: str
    used: KeyUsage


_USAGE: View[_UsageRow] = View(
    "usage",
    [
        Column("KEY", lambda row: row.key),
        Column("REGION", lambda row: row.region),
        Column("REQUESTS", lambda row: str(row.used.requests)),
        Column("UNCOUNTED", lambda row: str(row.used.uncounted)),
        Column("PROMPT", lambda row: str(row.used.prompt_tokens)),
        Column("COMPLETION", lambda row: str(row.used.completion_tokens)),
        Column("SINCE", lambda row: format_time(row.used.since_ms)),
    ],
    lambda row: row.key,
    lambda row: {"key": row.key, "region": row.region} | json_of(row.used),
)


@app.command()
def deploy(
    ctx: typer.Context,
    file: TaskFile,
    changes: Changes = None,
    secret: inline.Secrets = None,
    wait: Wait = True,
    timeout: WaitTimeout = None,
    verbose: Verbose = False,
    project: Project = "",
    output: Output = Format.TABLE,
) -> None:
    """Create a service, or update it without downtime. A new service gets its first API key.

    The exit code is 10 if the revision fails and 13 after --timeout. Ctrl-C only stops waiting.

    Example: intertie service deploy service.yaml --set service.replicas.max=4
    """
    loaded, secrets = read_task(file, changes), inline.secret_values(secret or ())
    if loaded.spec.kind is not Kind.SERVICE:
        raise invalid(
            "kind",
            "is not service",
            remedy="Set `kind: service`, or run a task with: intertie submit",
        )
    name, base = loaded.spec.name, loaded.base
    warn_about_mistakes([loaded.spec], base)

    async def call(client: Client) -> tuple[Service, str]:
        (spec,) = await client.link_pipeline([loaded.spec])
        spec = await client.attach_secrets(spec, secrets)
        with transfer_progress("uploading") as on_progress:
            task = await client.create_task(spec, base=base, on_progress=on_progress)
        plan = await client.explain_task(str(task.name))
        print_price(plan, "each replica")
        if plan.callers:
            print_notice(plan.callers)
        # Create the key before waiting, so that regions have it when the command returns.
        service = await client.get_service(name)
        is_first = all(
            r.task == task.id or r.state is RevisionState.FAILED for r in service.revisions
        )
        key = await client.create_service_key(name) if is_first and not service.keys else ""
        try:
            if wait:
                service = await _wait(client, name, task.id, timeout, verbose=verbose)
            return service, key
        except BaseException:
            if key:  # The key was never printed, so nobody could use it.
                await client.revoke_service_key(name, DEFAULT_KEY)
            raise

    service, key = call_api(open_client(ctx, project), call)
    if output.is_structured:
        printing.print_structured(
            _json_with_bundles(ctx, service) | ({"key": key} if key else {}), output
        )
    elif output is Format.NAME:
        print_lines([name, key] if key else [name])
    else:
        if verbose or not wait:
            _print_tables(service)
        _print_access(ctx, service, key)


async def _wait(
    client: Client, name: str, task_id: str, timeout_s: float | None, *, verbose: bool = False
) -> Service:
    """Wait for a revision and print its progress. If it fails, print why and exit."""
    shown: dict[str, str] = {}

    def show_progress(service: Service) -> None:
        new = service.newest
        replicas = [each for each in service.replicas if verbose or _is_notable(each)]
        lines = {r.task: "{}  revision {} in {}: {}  {}".format(*_replica_row(r)) for r in replicas}
        lines[""] = f"revision {new.number}: {new.state}  {new.message}"
        for subject, line in lines.items():
            if shown.get(subject) != line:
                print_notice(line.rstrip())
                shown[subject] = line

    try:
        async with asyncio.timeout(timeout_s):
            return await client.wait_for_service(name, task_id, show_progress)
    except TimeoutError:
        print_notice(f"not ready yet; the deployment continues: intertie service show {name}")
        raise typer.Exit(Exit.TASK_TIMED_OUT) from None
    except IntertieError as exc:
        if "task" not in exc.metadata:
            raise
        await _show_failure(client, exc.metadata["task"])
        print_error(exc)
        raise typer.Exit(Exit.TASK_FAILED) from None


async def _show_failure(client: Client, task_id: str) -> None:
    """Print the error and the last log lines of a replica, if it still exists."""
    try:
        task = await client.with_details(await client.find_task(task_id), payload=False)
    except IntertieError:  # There is no such replica, or it was purged.
        return
    print_notice(f"replica {task.display_name}: {task.cancel_reason or task.message}")
    await show_stderr_tail(client, task)


def _is_notable(replica: Replica) -> bool:
    """Return whether a replica is slow to start, or has a warning."""
    if replica.state in (ReplicaState.READY, ReplicaState.STOPPING):
        return False
    return bool(replica.message) or replica.age_ms >= _SLOW_START_MS


def _replica_row(replica: Replica) -> list[str]:
    details = format_status((), replica.progress) or replica.message
    return [replica.task, str(replica.revision), replica.region, replica.state, details]


def _print_tables(service: Service) -> None:
    revisions = [
        [str(r.number), r.state, "{}-{}".format(*r.replicas.bounds), r.message]
        for r in service.revisions
    ]
    regions = [
        [
            site.region + ("" if site.reachable else " (unreachable)"),
            f"{service.count_ready(site.region)}/{site.desired}",
            f"{site.in_flight} + {site.queued} queued"
            + (f", {site.websockets} WebSockets" if site.websockets else ""),
            format_scaling(site.scaling),
            ",".join(site.peers) or "-",
            site.url,
        ]
        for site in service.regions
    ]
    for titles, rows in (
        ("REVISION,STATE,REPLICAS,LAST FAILURE", revisions),
        ("REPLICA,REVISION,REGION,STATE,WAITING FOR", list(map(_replica_row, service.replicas))),
        ("REGION,READY,REQUESTS,SCALING,SPILLS TO,URL", regions),
    ):
        if rows:
            printing.print_table(titles.split(","), rows)
            print_lines([""])


def _print_access(ctx: typer.Context, service: Service, key: str = "") -> None:
    if service.current and not service.regions:
        print_notice(
            "notice: no region may run this service; for the reasons, run: intertie plan FILE"
        )
    if key:
        print_lines(["The API key is shown only once:", f"  export INTERTIE_API_KEY={key}"])
    for site in service.regions:
        if service.models:
            _print_openai_settings(service, site, _ca_bundle(ctx, site))
        else:
            _print_usage(service, site, _ca_bundle(ctx, site))
    if service.regions and service.protocol is ServiceProtocol.HTTP:
        print_lines(["To use it in a browser:", f"  intertie service open {service.name}"])


def _print_openai_settings(service: Service, site: ServiceRegion, bundle: str) -> None:
    url = site.url.removesuffix(f"{service.name}/") + MODEL_ENDPOINT
    line = f"  export OPENAI_BASE_URL={shlex.quote(url)} OPENAI_API_KEY=$INTERTIE_API_KEY"
    if bundle:
        line += f" SSL_CERT_FILE={shlex.quote(bundle)}"
    print_lines([f"To call {', '.join(sorted(service.models))} in {site.region}:", line])


def _print_usage(service: Service, site: ServiceRegion, bundle: str) -> None:
    is_grpc = service.protocol is ServiceProtocol.GRPC
    words = ["grpcurl" if is_grpc else "curl"]
    if bundle:
        words += ["-cacert" if is_grpc else "--cacert", shlex.quote(bundle)]
    if not site.public:
        words.append('-H "Authorization: Bearer $INTERTIE_API_KEY"')
    if is_grpc:
        words += [f"-H 'intertie-service: {service.path}'", site.url.split("/")[2], "list"]
    else:
        words.append(site.url)
    print_lines([f"To call it in {site.region}:", f"  {' '.join(words)}"])


def _ca_bundle(ctx: typer.Context, site: ServiceRegion) -> str:
    """Write a trust store for a region, and return its path, or "" if callers need none."""
    if site.public_certificate:
        return ""
    directory = config_path().absolute().parent / "ca"
    try:
        return str(write_ca_bundle(directory, site, trust_domain_of_context(ctx)))
    except IntertieError as exc:
        print_notice(f"notice: no CA bundle for {site.region}; tell its operator: {exc}")
        return ""
    except OSError as exc:
        print_notice(f"notice: cannot write to {directory} ({exc.strerror}); -o json shows the CA")
        return ""


def _json_with_bundles(ctx: typer.Context, service: Service) -> dict[str, Any]:
    document = json_of(service)
    for site, entry in zip(service.regions, document.get("regions", ()), strict=True):
        entry["ca_bundle"] = _ca_bundle(ctx, site)
    return document


@app.command("list")
def list_(ctx: typer.Context, project: Project = "", output: Output = Format.TABLE) -> None:
    """List the services of a project.

    Example: intertie service list
    """
    SERVICES.print_list(call_api(open_client(ctx, project), Client.list_services), output)


@app.command()
def show(
    ctx: typer.Context, name: Name, project: Project = "", output: Output = Format.TABLE
) -> None:
    """Show a service's revisions, replicas and URLs, and why its last replica failed.

    Example: intertie service show classify
    """

    async def call(client: Client) -> None:
        service = await client.get_service(name)
        if output.is_structured:
            printing.print_structured(_json_with_bundles(ctx, service), output)
            return
        if output is Format.NAME:
            SERVICES.print_one(service, output)
            return
        _print_tables(service)
        _print_access(ctx, service)
        await _show_failure(client, service.revisions[-1].failed_task or service.newest.failed_task)

    call_api(open_client(ctx, project), call)


@app.command()
def logs(
    ctx: typer.Context,
    name: Name,
    follow: Annotated[bool, typer.Option("--follow", "-f", help="Stream the logs.")] = False,
    tail: Tail = -1,
    since: Since = "",
    timestamps: Timestamps = False,
    project: Project = "",
) -> None:
    """Print the logs of the live replicas, and of the last one that failed.

    Example: intertie service logs classify --tail 50
    """
    query = log_query(follow=follow, tail=tail, since=since, timestamps=timestamps)

    async def call(client: Client) -> None:
        service = await client.get_service(name)
        ids = [service.revisions[-1].failed_task, *(replica.task for replica in service.replicas)]
        tasks = [await client.find_task(id_) for id_ in dict.fromkeys(ids) if id_]
        read = partial(member_log, client, query)
        await print_logs(client, tasks, read, follow=follow)

    call_api(open_client(ctx, project), call)


@app.command()
def scale(
    ctx: typer.Context,
    name: Name,
    count: Annotated[int | None, typer.Argument(help="Sets both --min and --max.")] = None,
    low: Annotated[int | None, typer.Option("--min", help="Minimum number of replicas.")] = None,
    high: Annotated[int | None, typer.Option("--max", help="Maximum number of replicas.")] = None,
    region: Annotated[str, typer.Option(help="One of service.replicas.regions to change.")] = "",
    project: Project = "",
    output: Output = Format.TABLE,
) -> None:
    """Change the number of replicas until the next deployment.

    Example: intertie service scale classify --min 0 --max 8
    """
    if (count is None) == (low is None and high is None):
        raise invalid("COUNT", "or --min and --max are required, but not both")
    given = {"min": low, "max": high} if count is None else {"min": count, "max": count}
    bounds = {bound: value for bound, value in given.items() if value is not None}

    async def call(client: Client) -> Service:
        replicas = (await client.get_service(name)).newest.replicas
        if not region:
            return await client.scale_service(name, changed(replicas, **bounds))
        if all(each.name != region for each in replicas.regions):
            raise invalid("--region", f"{region} is not in service.replicas.regions")
        regions = tuple(changed(r, **bounds) if r.name == region else r for r in replicas.regions)
        return await client.scale_service(name, changed(replicas, regions=regions))

    service = call_api(open_client(ctx, project), call)
    text = "{} scales between {} and {} replicas"
    _print_change(service, text.format(name, *service.newest.replicas.bounds), output)


@app.command()
def rollback(
    ctx: typer.Context,
    name: Name,
    revision: Annotated[int, typer.Option("--to", min=0, help="Number of the revision.")] = 0,
    wait: Wait = True,
    timeout: WaitTimeout = None,
    project: Project = "",
    output: Output = Format.TABLE,
) -> None:
    """Return to the previous revision, or abandon an update that is in progress.

    Example: intertie service rollback classify --to 3
    """

    async def call(client: Client) -> Service:
        service = await client.rollback_service(name, revision)
        return await _wait(client, name, service.newest.task, timeout) if wait else service

    service = call_api(open_client(ctx, project), call)
    _print_change(service, f"{name} is rolled back to revision {service.newest.number}", output)


@app.command()
def delete(
    ctx: typer.Context, name: Name, project: Project = "", output: Output = Format.TABLE
) -> None:
    """Stop a service and delete its keys. `intertie task delete` removes its files and logs.

    Example: intertie service delete classify
    """
    service = call_api(open_client(ctx, project), lambda client: client.delete_service(name))
    _print_change(service, f"deleted {name}", output)


@keys.command("create")
def create_key(
    ctx: typer.Context,
    name: Name,
    key: KeyName,
    requests_per_minute: Annotated[
        int,
        typer.Option(
            min=0, max=10**6, metavar="N", help="Limit at each gateway. 0 means no limit."
        ),
    ] = 0,
    project: Project = "",
    output: Output = Format.TABLE,
) -> None:
    """Create an API key and print it. It cannot be shown again.

    Example: export INTERTIE_API_KEY=$(intertie service key create classify camera-1)
    """
    secret = call_api(
        open_client(ctx, project),
        lambda c: c.create_service_key(name, key, requests_per_minute=requests_per_minute),
    )
    print_result({"key": secret, "id": key}, output, [secret])


@keys.command("share")
def share_key(
    ctx: typer.Context,
    name: Name,
    key: KeyName,
    other: Annotated[str, typer.Option("--with", metavar="SERVICE", help="The other service.")],
    project: Project = "",
    output: Output = Format.TABLE,
) -> None:
    """Make an API key valid for another service too, so that one client can call several models.

    Example: intertie service key share chat my-app --with coder
    """
    service = call_api(open_client(ctx, project), lambda c: c.share_service_key(name, key, other))
    _print_change(service, f"{key} is also valid for {other}", output)


@keys.command("list")
def list_keys(
    ctx: typer.Context, name: Name, project: Project = "", output: Output = Format.TABLE
) -> None:
    """List a service's API keys. For a language model, also count tokens by key and region.

    Example: intertie service key list chat
    """
    service = call_api(open_client(ctx, project), lambda client: client.get_service(name))
    names = {key.sha256: key.id for key in service.keys} | {"": "(no key)"}
    rows = [
        _UsageRow(names[used.key_sha256], site.region, used)
        for site in service.regions
        for used in site.usage
        if used.key_sha256 in names
    ]
    KEYS.print_list(service.keys, output, RelatedList("Tokens", _USAGE, rows))
    if not (service.models or rows):
        return  # Only a model service counts tokens.
    if any(row.used.uncounted for row in rows):
        print_notice(
            "notice: the sums lack the UNCOUNTED requests, which were interrupted, had no usage "
            "or exceeded the project's CPU time at the gateway; "
            'a stream needs stream_options={"include_usage": true}'
        )
    for region in (site.region for site in service.regions if not site.reachable):
        print_notice(f"notice: {region} is unreachable, so its tokens are missing")


@keys.command("revoke")
def revoke_key(
    ctx: typer.Context,
    name: Name,
    key: KeyName,
    project: Project = "",
    output: Output = Format.TABLE,
) -> None:
    """Revoke an API key.

    Example: intertie service key revoke classify camera-1
    """

    async def call(client: Client) -> None:
        hashes = {each.sha256 for each in (await client.get_service(name)).keys if each.id == key}
        _print_change(await client.revoke_service_key(name, key), f"revoked {key}", output)
        for other in await client.list_services():
            for shared in (each for each in other.keys if each.sha256 in hashes):
                print_notice(
                    f"notice: the key is still valid for {other.name}; to revoke it there, run: "
                    f"intertie service key revoke {other.name} {shared.id}"
                )

    call_api(open_client(ctx, project), call)


def _print_change(service: Service, text: str, output: Format) -> None:
    """Print the result of a change, and the regions that have not received it."""
    if output in (Format.TABLE, Format.WIDE):
        print_lines([text])
    else:
        SERVICES.print_one(service, output)
    for region in (site.region for site in service.regions if not site.reachable):
        print_notice(f"notice: {region} is unreachable; it gets the change when it reconnects")
