"""`docker build` of the whole Dockerfile, which compiles the broker, and a client of the result."""

from checks import expect, main
from clients import client, round_trip
from image import Container, built_image, commit


def body() -> None:
    built_from = commit()
    with built_image(None) as image, Container(image) as container:
        container.wait_until_healthy()
        version = container.run("ottla --version")
        expect("the version names the commit", f"commit {built_from}" in version, version)
        expect("a client outside writes and reads", round_trip(client("localhost:9092")))
        expect("a clean stop", container.stops_cleanly())


main(body)
