"""Join and leave the partners of a region: the other federations that it lends to (ADR 74)."""
