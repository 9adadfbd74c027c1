"""Build the archive that installs Intertie on any Linux: `make bundle`."""
