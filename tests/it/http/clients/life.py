"""The life of a connector in the hands of a client: its address, its name, its configuration in JSON."""

import json
import sys
import time

from kafka_connect import KafkaConnect
from requests import HTTPError

url, name, config = sys.argv[1], sys.argv[2], json.loads(sys.argv[3])
client = KafkaConnect(url)
CLASS = "io.debezium.connector.postgresql.PostgresConnector"


def until(what, there):
    end = time.monotonic() + 60
    while not there():
        assert time.monotonic() < end, what
        time.sleep(0.05)


def stands(state, tasks=1):
    def look():
        status = client.list_connectors(expand="status").get(name, {}).get("status")
        states = [task["state"] for task in status["tasks"]] if status else None
        return status and status["connector"]["state"] == state and states == [state] * tasks

    return look


def refused(code, act, *words):
    try:
        act(*words)
    except HTTPError as error:
        assert error.response.status_code == code, error
    else:
        raise AssertionError(f"{act} was not refused")


assert client.get_cluster_info()["kafka_cluster_id"]
assert CLASS in [plugin["class"] for plugin in client.list_connector_plugins()]
assert client.validate_connector_config(CLASS, config | {"name": name})["error_count"] == 0
refused(404, client.get_connector, name)
# Numbers and flags are texts here.
typed = config | {"tasks.max": 1, "tombstones.on.delete": False}
assert client.create_connector({"name": name, "config": typed})["name"] == name
refused(409, client.create_connector, {"name": name, "config": config})
until("it runs", stands("RUNNING"))
until("it names its topic", lambda: client.list_connector_topics(name)[name]["topics"])
sent = config | {"name": name, "tasks.max": "1", "tombstones.on.delete": "false"}
assert client.get_connector_config(name) == sent
assert client.list_connectors(expand="info", pattern="^" + name)[name]["info"]["config"] == sent
assert client.update_connector(name, config)["config"] == config | {"name": name}
until("it runs again", stands("RUNNING"))

client.pause_connector(name)
until("it is paused", stands("PAUSED"))
client.resume_connector(name)
until("it is resumed", stands("RUNNING"))
assert client.restart_connector(name) is None
restarting = client.restart_connector(name, include_tasks=True)
assert [task["state"] for task in restarting["tasks"]] == ["RESTARTING"]
client.restart_connector_task(name, client.list_connector_tasks(name)[0]["id"]["task"])
until("its task is restarted", lambda: client.get_connector_task_status(name, 0)["state"] == "RUNNING")
client.reset_connector_topics(name)
client.stop_connector(name)
until("it is stopped", stands("STOPPED", 0))
client.delete_connector(name)
until("it is gone", lambda: name not in client.list_connectors())
refused(404, client.delete_connector, name)
print("done")
