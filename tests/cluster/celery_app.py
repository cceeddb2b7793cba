"""The Celery application that test_applications.py runs. Its settings come from the environment:

CELERY_BROKERS  the URLs of all nodes
CELERY_DONE     the file to which each task adds its number"""

import os

from celery import Celery

app = Celery("cluster", broker=os.environ["CELERY_BROKERS"].split())
app.conf.update(
    task_default_queue_type="quorum",
    task_acks_late=True,
    task_ignore_result=True,
    broker_connection_retry=True,
    broker_connection_retry_on_startup=True,
    broker_connection_max_retries=None,
    broker_transport_options={"confirm_publish": True},
)


@app.task
def write(number: int) -> None:
    # A line of this size is written at once.
    with open(os.environ["CELERY_DONE"], "a", encoding="ascii") as done:
        done.write(f"{number}\n")
