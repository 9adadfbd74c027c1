"""Converter for projects (federation.v1)."""

from intertie.api.federation.v1 import project_service_pb2
from intertie.model.project import Project
from intertie.wire.mapping import mapper

PROJECT = mapper(Project, project_service_pb2.Project)
