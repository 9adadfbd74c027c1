"""Fingerprint the node: detect its hardware and software.

Each probe returns `Found` (a value and its source) or `NotFound` (a reason). A missing device or an
unreadable file is a result, not an exception. Probes are read-only. `capability` converts their
results to what the node advertises.
"""

from edge_agent.fingerprint.capability import node_capability
from edge_agent.fingerprint.model import Absence, Found, NodeProbes, NotFound, Probe
from edge_agent.fingerprint.node import probe_node

__all__ = [
    "Absence",
    "Found",
    "NodeProbes",
    "NotFound",
    "Probe",
    "node_capability",
    "probe_node",
]
