"""Admission: assignments from the federation, the residency policy and the lending policy."""
