"""Fixtures that give each test its own Ottla broker or cluster."""

from pytest_ottla.cluster import Broker, Cluster, Fault, OttlaError

__all__ = ["Broker", "Cluster", "Fault", "OttlaError"]
