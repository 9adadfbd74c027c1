"""The program that talks to S3, model hubs and web servers for one run.

It runs in a sandbox, because a tenant chooses those servers. It reads a `Request` from its standard
input and writes one `Report` per line.
"""
