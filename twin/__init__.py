"""The digital twin: run a recorded workload through the production router and schedulers.

`workload` simulates it in virtual time, `rehearsal` compares a change with its baseline, and
`traces` imports the jobs of other schedulers (docs/operate/twin.md).
The simulator that injects faults is in `tests/simulator`.
"""
