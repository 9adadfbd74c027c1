"""Inputs, outputs and checkpoints that are outside Intertie: S3, the Hub, HTTPS and volumes."""
