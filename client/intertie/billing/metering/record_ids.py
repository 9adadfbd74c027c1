"""The syntax of the IDs in metering records."""

import re

NUMBER = r"(?:0|[1-9][0-9]{0,15})"
ID = re.compile(r"[A-Za-z0-9][A-Za-z0-9._:@-]{0,127}")
"""Syntax of project, payer, task and region IDs in records. A slash would make rids ambiguous."""
TOKEN = re.compile(rf"{NUMBER}-{NUMBER}\.{NUMBER}")
MONTH = re.compile(r"[0-9]{4}-(?:0[1-9]|1[0-2])")
