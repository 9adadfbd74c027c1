"""The region's way to the world: store, the federation link, blobs."""
