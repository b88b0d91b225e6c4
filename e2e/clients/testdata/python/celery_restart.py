"""Checks that a Celery worker with the guide's configuration resumes after the broker is interrupted.

usage: celery_restart.py GUIDE
"""

import os
import re
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from urllib.parse import urlsplit

import boto3

TASK = """
@app.task
def touch(path):
    open(path, "w").close()
"""


def application():
    blocks = re.findall(r"```python\n(.*?)```", Path(sys.argv[1]).read_text(), re.S)
    [code] = [block for block in blocks if "Celery(" in block]
    endpoint = urlsplit(os.environ["SQS_ENDPOINT"])
    code = code.replace("x:x@127.0.0.1:9324", "test:test@" + endpoint.netloc)
    return code.replace('"is_secure": False', f'"is_secure": {endpoint.scheme == "https"}') + TASK


def in_flight(sqs):
    attributes = sqs.get_queue_attributes(QueueUrl="celery", AttributeNames=["All"])["Attributes"]
    return int(attributes["ApproximateNumberOfMessagesNotVisible"])


def run_tasks(prefix):
    """Waits for the deletes too, because a worker that is retrying one does not poll during the outage."""
    import jobs

    paths = [f"{prefix}-{i}" for i in range(10)]
    for path in paths:
        jobs.touch.delay(path)
    sqs = boto3.client("sqs")
    deadline = time.monotonic() + 180
    while not all(map(os.path.exists, paths)) or in_flight(sqs):
        assert time.monotonic() < deadline, f"the tasks {prefix} did not run"
        time.sleep(0.05)


with tempfile.TemporaryDirectory() as folder:
    Path(folder, "jobs.py").write_text(application())
    sys.path.append(folder)
    worker = subprocess.Popen([sys.executable, "-m", "celery", "-q", "-A", "jobs", "worker", "--concurrency", "4"],
                              cwd=folder, stdout=sys.stderr)
    try:
        run_tasks(folder + "/before")
        input("interrupt\n")
        run_tasks(folder + "/after")
    finally:
        worker.send_signal(signal.SIGTERM)
        worker.wait()
