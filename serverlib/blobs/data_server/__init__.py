"""The processes that carry a region's chunks, so that its scheduler does not.

See docs/internals/storage.md, "The data server".
"""
