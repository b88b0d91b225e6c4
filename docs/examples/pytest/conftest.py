"""Fixtures that start and control a broker. The program `broker` must be on the PATH."""

import json
import os
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.parse import quote
from urllib.request import Request, urlopen

import boto3
import pytest


class Broker:
    """A running broker, with an SQS client for it."""

    def __init__(self, addresses: dict[str, str]) -> None:
        self.sqs_url = "http://" + addresses["sqs"]
        self.api_url = "http://" + addresses["admin"] + "/api/v1"
        self.sqs = boto3.client(
            "sqs", endpoint_url=self.sqs_url, region_name="us-east-1", aws_access_key_id="x", aws_secret_access_key="x"
        )

    def reset(self) -> None:
        call("POST", self.sqs_url + "/_localstack/state/reset", {})

    def advance(self, duration: str) -> None:
        call("POST", self.api_url + "/clock/advance", {"by": duration})

    def add_fault(self, kind: str, **rule: str | float) -> None:
        call("POST", self.api_url + "/faults", {"kind": kind, **rule})

    def messages(self, queue: str, history: bool = False) -> list[Any]:
        """Returns the JSON bodies of the messages in a queue, or of those that have left it, without receiving them."""
        url = f"{self.api_url}/queues/{queue}/messages?history={json.dumps(history)}"
        bodies = []
        after = ""
        while True:
            page = json.loads(call("GET", url + after))
            bodies += [json.loads(message["body"]) for message in page["messages"]]
            if "next" not in page:
                return bodies
            after = "&after=" + quote(page["next"])


def call(method: str, url: str, body: dict[str, Any] | None = None) -> bytes:
    data = None if body is None else json.dumps(body).encode()
    try:
        with urlopen(Request(url, data, {"Content-Type": "application/json"}, method=method)) as response:
            return response.read()
    except HTTPError as error:
        error.add_note(error.read().decode())
        raise


@contextmanager
def run_broker(*flags: str) -> Iterator[Broker]:
    """Runs a broker in memory and on free ports. Every queue keeps a history."""
    with tempfile.TemporaryDirectory() as directory:
        ports = Path(directory, "ports.json")
        command = ["broker", "--dev", "--memory", "--frontends", "sqs", "--sqs-listen", ":0", "--admin-listen", ":0"]
        command += ["--set", 'policies=[{match: ">", apply_to: [queues], history: 1d}]', "--ports-file", ports, *flags]
        with subprocess.Popen(command) as process:
            try:
                while not ports.exists():
                    assert process.poll() is None, "the broker exited"
                    time.sleep(0.005)
                yield Broker(json.loads(ports.read_text()))
            finally:
                process.terminate()


@pytest.fixture(scope="session")
def session_broker() -> Iterator[Broker]:
    """With pytest-xdist, each worker has its own session, and so its own broker."""
    with run_broker() as broker:
        yield broker


@pytest.fixture
def broker(session_broker: Broker) -> Broker:
    """A broker without queues or faults, at the real time."""
    session_broker.reset()
    return session_broker


@pytest.fixture(params=os.environ.get("CHAOS_SEEDS", "1 2 3 4 5").split())
def chaotic_broker(request: pytest.FixtureRequest) -> Iterator[Broker]:
    """Runs the test once for each seed, because one seed can miss a bug."""
    with run_broker("--chaos", request.param) as broker:
        yield broker
