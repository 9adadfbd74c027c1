"""What each field of a task file means, in one sentence: for editors, and for docs/tasks.md.

Keys are `Class.field` of `intertie.model.spec`; a test checks that none is missing or left over.
Must not say what is allowed: that is `intertie.model.validate`.
"""

from collections.abc import Mapping

FIELDS: Mapping[str, str] = {
    "TaskSpec.name": "Display name; need not be unique.",
    "TaskSpec.project": "The tenant; your certificate says it, so it may be left out.",
    "TaskSpec.labels": "Names with values; they stay on the task for filters.",
    "TaskSpec.array": "Run so many copies, told apart by INTERTIE_ARRAY_INDEX (0, 1, ...).",
    "TaskSpec.kind": "Kind of work; sets defaults, nothing else.",
    "TaskSpec.run": "What is run.",
    "TaskSpec.resources": "What it takes on a node.",
    "TaskSpec.gang": "Several nodes at once.",
    "TaskSpec.requires": "Capability tags that must hold, for example interconnect>=nvlink.",
    "TaskSpec.placement": "Wishes and bounds on where.",
    "TaskSpec.latency": "A bound on the round trip from somewhere.",
    "TaskSpec.data": "Inputs that are somewhere already.",
    "TaskSpec.model_weights": "Weights that are somewhere already.",
    "TaskSpec.resume_from": "Id of a task of the same project whose checkpoint this one starts"
    " from.",
    "TaskSpec.checkpoint": "How it saves its state, so that another node can go on from there.",
    "TaskSpec.outputs": "Results that the region keeps and you can download: at most 100,000 "
    "files. If not given, all of INTERTIE_OUTPUT_DIR is kept.",
    "TaskSpec.residency": "Where the task and its data may be. A hard bound, checked four times.",
    "TaskSpec.tolerance": "What it can bear.",
    "TaskSpec.objective": "What to prefer among regions that all may and can run it.",
    "TaskSpec.budget": "Bounds on cost.",
    "TaskSpec.estimate": "How long it takes, if you know.",
    "TaskSpec.priority": "Priority class.",
    "RunSpec.command": "Program and arguments, as a list. With shell: true one string.",
    "RunSpec.shell": "Run command as a script with bash -e (sh -e on a node without bash): it "
    "stops at the first failing command.",
    "RunSpec.image": "Container image.",
    "RunSpec.function": "Digest of a pickled call; only the library writes it.",
    "RunSpec.variants": "What differs by hardware or software; the first that applies is taken.",
    "RunSpec.workdir": "Directory, beside this file, that becomes the work directory. .intertieignore"
    " excludes files; where there is none, .gitignore does.",
    "RunSpec.files": "Single files beside this file, or blobs by digest, uploaded by your project.",
    "RunSpec.env": "Environment variables; names that begin with INTERTIE_ are the agent's.",
    "RunSpec.timeout": "Stop it after so long; 0 means never.",
    "FileRef.path": "Path below the work directory.",
    "FileRef.sha256": "Digest of a blob that is uploaded already; left out, the file is packed.",
    "FileRef.size": "Its size, beside sha256.",
    "FileRef.mtime_ns": "Modification time in nanoseconds since 1970, beside sha256.",
    "FileRef.directory": "Create an empty directory at this path.",
    "FileRef.symlink": "Create a symbolic link with this target at this path.",
    "FileRef.hardlink": "Path of another file with the same sha256 to hard-link this one to.",
    "FileRef.mode": "Its mode, for example 0o755.",
    "Variant.when": "When it applies.",
    "Variant.command": "Program and arguments, instead of run.command.",
    "Variant.image": "Container image, instead of run.image.",
    "Variant.resources": "Resources, instead of those of the task.",
    "When.vendor": "Any of these vendors of accelerators.",
    "When.architecture": "Any of these CPU architectures.",
    "When.software": "All of these: cuda>=12.4, cann>=8, python>=3.11.",
    "Resources.cpu": "Cores.",
    "Resources.memory": "Memory; a task that takes more is ended as OOM_HOST.",
    "Resources.disk": "Disk for the work directory, outputs and checkpoints.",
    "Resources.shm": "Shared memory.",
    "Resources.architecture": "Any of these CPU architectures; empty means any at all.",
    "Resources.accelerators": "Accelerators on the node.",
    "Accelerators.count": "Whole devices.",
    "Accelerators.memory": "Least memory of each.",
    "Accelerators.model": "Any of these models; empty means any.",
    "Accelerators.vendor": "Any of these vendors; empty means any.",
    "Accelerators.fraction": "A share of one device.",
    "Accelerators.isolation": "Floor of isolation from other tasks on the device.",
    "Gang.nodes": "How many nodes, all or nothing.",
    "Gang.topology": "How near to each other.",
    "Gang.rdma": "Need RDMA between them.",
    "Topology.required": "Must be within one node, nvlink, rack or block.",
    "Topology.preferred": "Should be within one node, nvlink, rack or block.",
    "Placement.only": "Regions, operators or places; nowhere else.",
    "Placement.never": "Regions, operators or places to stay out of.",
    "Placement.prefer": "Regions, operators or places to take first.",
    "Placement.spill_after": "Leave the preferred ones after waiting so long.",
    "Latency.origin": "Where round trips begin: a region; `here`, from where the client measures"
    " them when it submits; or latitude,longitude, from where they are estimated.",
    "Latency.max_rtt": "Bound on the measured 95th percentile, at most 60s.",
    "Latency.allow_estimated": "Take an estimate where nothing was measured.",
    "Latency.measured": "Written by the client for `here`: what it measured, in order of regions.",
    "MeasuredRtt.region": "Id of the region.",
    "MeasuredRtt.p95": "95th percentile of its round trips.",
    "DataItem.name": "It appears as INTERTIE_DATA_<NAME>.",
    "DataItem.uri": "file:PATH beside this file, which is uploaded, or sha256:DIGEST of a blob"
    " that your project uploaded. Regions fetch nothing else yet.",
    "DataItem.size": "How large; must be given with sha256:, routing and staging go by it.",
    "DataItem.at": "Regions that have a copy already: they need not fetch it, so the task is"
    " drawn there.",
    "DataItem.data_class": "Class of the data: it comes from the federation only by a transfer"
    " rule; that of residency if left out.",
    "DataItem.mode": "How it is given to the task.",
    "DataItem.path": "Where it appears, below the work directory, to read only; data/NAME if left"
    " out.",
    "CheckpointSpec.uri": "Where to keep checkpoints; the region's blob root if left out.",
    "CheckpointSpec.interval": "Minimum time between snapshots of a running task; 10m if left out.",
    "CheckpointSpec.settle": "How long the directory must be unchanged before a snapshot; if left"
    " out, 2s or half the interval, whichever is less.",
    "CheckpointSpec.write_time": "How long writing one takes: regions that give less notice are"
    " left out. Needs interval.",
    "CheckpointSpec.size": "How large one is: reading it again counts in what is expected.",
    "OutputSpec.path": "File, directory or glob (`*.pt`, `**/*.json`) below INTERTIE_OUTPUT_DIR.",
    "OutputSpec.uri": "Where to put it.",
    "Residency.within": "Jurisdiction paths: CN, CN/CN-JS, DE/DE-HE/fra1. It stays in one of them.",
    "Residency.not_within": "Jurisdiction paths that it stays out of.",
    "Residency.data_class": "Class of the data, for transfer rules.",
    "Residency.allow_relay": "Let federation replicas outside these bounds store the command,"
    " environment and files, and relay logs and outputs.",
    "Residency.transfer_basis": "Legal basis on which the data may be moved.",
    "TransferBasis.basis": "Which basis.",
    "TransferBasis.reference": "Its document.",
    "TransferBasis.expires": "When it ends.",
    "Tolerance.interruptible": "May be stopped for others and go on elsewhere: it may go to"
    " owners whose hours end before the work does, and goes first when one takes back.",
    "Tolerance.on_disconnect": "stay: never started twice while its node is unreachable;"
    " move: started elsewhere after move_after; duplicate: started a second time in another region"
    " as soon as its node or region is unreachable, the first result counts, both are billed.",
    "Tolerance.move_after": "How long a node may be unreachable.",
    "Tolerance.max_attempts": "How often it is started in all.",
    "Tolerance.deadline": "Bound on the time from submission: regions that are not expected to be"
    " done by then are left out; when it passes the task ends as FAILED (TIME_LIMIT).",
    "Budget.total": "Hard limit on the bill, shared by all attempts and all members of an array."
    " Before it is reached the task gets SIGTERM and its grace period, ends as FAILED (BUDGET)"
    " and keeps its checkpoint.",
    "Budget.per_hour": "Limit on the hourly price of all runs at one time; further members of an"
    " array wait.",
    "Estimate.duration": "How long; not over `run.timeout`, unless `on` is given.",
    "Estimate.on": "On which device model that was seen.",
    "Money.currency": "Three letters, ISO 4217.",
    "Money.units": "Whole units.",
    "Money.nanos": "10^-9 of a unit.",
}
"""Meaning by field."""
