"""The subcommands of `intertie task`. Only the one that runs is imported and built."""

from intertie.cli.lazy import CommandEntry, lazy_group

app = lazy_group(
    {
        "list": CommandEntry(
            "intertie.cli.tasks.listing",
            "list_",
            "List tasks, or the members of an array with their metrics.",
        ),
        "show": CommandEntry(
            "intertie.cli.tasks.show",
            "show",
            "Show what a task ran, what it used, and its cost so far.",
        ),
        "watch": CommandEntry("intertie.cli.tasks.task", "watch", "Print changes as they happen."),
        "wait": CommandEntry("intertie.cli.tasks.task", "wait", "Wait until tasks have ended."),
        "events": CommandEntry("intertie.cli.tasks.task", "events", "List the events of a task."),
        "runs": CommandEntry("intertie.cli.tasks.task", "runs", "List the runs of a task."),
        "explain": CommandEntry(
            "intertie.cli.tasks.task",
            "explain",
            "Explain why a task runs in a region, waits or cannot run.",
        ),
        "cancel": CommandEntry("intertie.cli.tasks.cancel", "cancel", "Cancel tasks or arrays."),
        "update": CommandEntry(
            "intertie.cli.tasks.update",
            "update",
            "Change the limits or the priority of an unfinished task.",
        ),
        "retry": CommandEntry(
            "intertie.cli.tasks.recovery",
            "retry",
            "Restart a failed, timed-out or held task from its checkpoint.",
        ),
        "rerun": CommandEntry(
            "intertie.cli.tasks.rerun", "rerun", "Run a task again as a new task."
        ),
        "fence": CommandEntry(
            "intertie.cli.tasks.recovery",
            "fence",
            "Declare an unreachable run dead, so that its task can resume.",
        ),
        "checkpoint": CommandEntry(
            "intertie.cli.tasks.checkpoint",
            "checkpoint",
            "List, download or save a task's checkpoint.",
        ),
        "share": CommandEntry(
            "intertie.cli.tasks.task", "share", "Let colleagues log in to your task or workspace."
        ),
        "notify": CommandEntry(
            "intertie.cli.tasks.notifications",
            "app",
            "Get a message when a task ends or needs you.",
        ),
        "logs": CommandEntry("intertie.cli.tasks.logs", "logs", "Print the log of a task."),
        "outputs": CommandEntry("intertie.cli.tasks.files", "outputs", "List or download outputs."),
        "top": CommandEntry(
            "intertie.cli.tasks.debug", "top", "Show the live usage of a running task."
        ),
        "exec": CommandEntry(
            "intertie.cli.tasks.debug",
            "exec_",
            "Run a command inside a running task.",
            takes_command=True,
        ),
        "ssh": CommandEntry(
            "intertie.cli.tasks.ssh", "ssh", "Log in to a running task.", takes_command=True
        ),
        "ssh-config": CommandEntry(
            "intertie.cli.tasks.ssh", "ssh_config", "Set up scp, rsync and editors for a task."
        ),
        "cp": CommandEntry(
            "intertie.cli.tasks.tunnel", "cp", "Copy files to or from a running task."
        ),
        "port-forward": CommandEntry(
            "intertie.cli.tasks.tunnel", "port_forward", "Forward local ports to a running task."
        ),
        "delete": CommandEntry(
            "intertie.cli.tasks.delete", "delete", "Delete finished tasks for good."
        ),
        "residency": CommandEntry(
            "intertie.cli.policy.placement_proof", "residency", "Prove where a task ran."
        ),
        "schema": CommandEntry(
            "intertie.cli.tasks.schema", "schema", "Print the schema of task files."
        ),
    },
    "List, inspect, watch and cancel tasks.",
)
