"""The fixtures `ottla_broker` and `ottla_cluster`, and the marker that configures them."""

from collections.abc import Iterator
from typing import Any

import pytest

from pytest_ottla.cluster import Cluster


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line(
        "markers",
        "ottla(brokers, seed, config, faults, strict, users): the options of Ottla's fixtures",
    )


def _start(request: pytest.FixtureRequest, **options: Any) -> Cluster:
    # The marker of a test overrides that of its class or module.
    for marker in reversed(list(request.node.iter_markers("ottla"))):
        if marker.args:
            raise TypeError("the marker `ottla` takes only keyword arguments")
        options.update(marker.kwargs)
    if options.get("seed") is not None:
        options["seed"] = request.path.parent / options["seed"]
    return Cluster(**options)


@pytest.fixture
def ottla_broker(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """A new broker that keeps its data in memory."""
    with _start(request) as broker:
        yield broker


@pytest.fixture
def ottla_cluster(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """A new cluster of three brokers that accepts faults."""
    with _start(request, brokers=3, faults=True) as cluster:
        yield cluster
