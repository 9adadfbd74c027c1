"""What a run has on the node: its directories, files and secrets, and the caches that fill them.

`steps` is the interface that `edge_agent.data` and `edge_agent.software` implement.
`edge_agent.staging` runs those steps.
"""
