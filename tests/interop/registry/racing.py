"""Writers that register and purge schemas on several registries at once."""

import json
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPException

from tests.support.polling import wait_until
from tests.support.registry import avro


class Race:
    """`ids` has the acknowledged id of each subject, whose schema is named after it."""

    def __init__(self, apis):
        self.apis = apis
        self.ids = {}
        self._purged = set()

    def run(self, prefix, count, during=lambda: None, writers=6):
        """Have each writer register `count` schemas, and call `during` while they do."""
        before = len(self.ids)
        with ThreadPoolExecutor(writers) as pool:
            tasks = [pool.submit(self._write, f"{prefix}{writer}_", writer, count) for writer in range(writers)]
            wait_until(lambda: len(self.ids) >= before + writers or all(task.done() for task in tasks))
            during()
            for task in tasks:
                task.result()

    def _write(self, prefix, writer, count):
        def send(method, path, body=None):
            """Like a client with several URLs, move on to the next registry after a failure."""
            nonlocal writer
            writer += 1
            status, result = self.apis[writer % len(self.apis)].send(method, path, body)
            return status < 500 and (status, result)

        def request(*arguments):
            return wait_until(lambda: send(*arguments), arguments[1], ignoring=(OSError, HTTPException))

        for subject in (f"{prefix}{number}" for number in range(count)):
            status, result = request("POST", f"/subjects/{subject}/versions", avro(subject))
            assert status == 200, result
            self.ids[subject] = result["id"]
            if result["id"] % 5 == 0:
                self._purged.add(subject)
                for query in ("", "?permanent=true"):
                    assert request("DELETE", f"/subjects/{subject}{query}")[0] in (200, 404)  # 404 after a retry

    def check(self, api):
        subjects = defaultdict(list)
        for subject, schema_id in self.ids.items():
            subjects[schema_id].append(subject)
        assert [shared for shared in subjects.values() if len(shared) > 1] == []
        wait_until(lambda: api.send("GET", "/")[0] == 200, "the registry to find the leader")
        served = {json.loads(one["schema"])["name"]: one["id"] for one in api.get("/schemas?deleted=true")}
        assert served == {subject: self.ids[subject] for subject in self.ids.keys() - self._purged}
