"""The supervisor's access to the host: processes, cgroups, /proc and disk usage."""
