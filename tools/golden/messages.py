"""Records `tests/golden/messages/` with the classes of a Kafka release.

The tables are derived afresh. A sample stays as long as Kafka confirms it, so that the files change only where Kafka
did, and a message version with a new layout gets new samples.
"""

import base64
import itertools
import json
import random
import subprocess
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from tools.golden.files import Folder, differences
from tools.golden.schemas import Json, layout, read_schemas, versions_of

type Ask = Callable[..., Json]
SAMPLE_FILES = {"Request": "requests.jsonl.gz", "Response": "responses.jsonl.gz", "": "internal.jsonl.gz"}
CASES = ("default", "nulls", "filled-1", "filled-2", "filled-3", "filled-4")


def record_messages(home: Path, folder: Folder) -> Iterator[str]:
    """Update the files, and yield a line for each change."""
    with kafka_classes(home) as ask:
        apis = ask("apis")
        old = {schema["name"]: schema for schema in folder.read("schemas.json.gz")}
        new = read_schemas(home, set(map(int, apis)))
        yield from differences("schemas", old, new)
        folder.write("schemas.json.gz", [new[name] for name in sorted(new)])

        configs = ask("configs")
        yield from differences("settings", folder.read("configs.json.gz"), configs)
        folder.write("configs.json.gz", configs)

        for name, rows in (("apis.tsv", _api_rows(apis, new)), ("errors.tsv", ask("errors"))):
            heading, *before = folder.read(name)
            after = [[str(cell).lower() if isinstance(cell, bool) else str(cell) for cell in row] for row in rows]
            tables = ([dict(zip(heading, row, strict=True)) for row in table] for table in (before, after))
            yield from differences(name, *tables)
            folder.write(name, [heading, *after])

        yield from _renew_samples(Samples(ask, old, new), folder)


@contextmanager
def kafka_classes(home: Path) -> Iterator[Ask]:
    command = ["java", "-cp", f"{home}/libs/*", str(Path(__file__).with_name("KafkaClasses.java"))]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, encoding="utf-8") as java:

        def ask(topic: str, **question: Json) -> Json:
            print(json.dumps({"ask": topic, **question}), file=java.stdin, flush=True)
            if not (answer := java.stdout.readline()):
                raise SystemExit("ottla: KafkaClasses.java failed; adapt it to this release's classes")
            return json.loads(answer)

        yield ask


def _api_rows(apis: Json, schemas: dict[str, Json]) -> Iterator[list[Json]]:
    def header_versions(schema: Json) -> str:
        groups = itertools.groupby(schema["headerVersions"], schema["headerVersions"].get)
        ranges = [(list(versions), header) for header, versions in groups]
        return ",".join(f"{'-'.join(dict.fromkeys((run[0], run[-1])))}:{header}" for run, header in ranges)

    for request in sorted((one for one in schemas.values() if "listeners" in one), key=lambda one: one["key"]):
        name = request["name"].removesuffix("Request")
        both = request, schemas[f"{name}Response"]
        yield [
            *(request["key"], name, request["minVersion"], request["maxVersion"], request["latestUnstable"]),
            *("none" if one["flexibleFrom"] is None else one["flexibleFrom"] for one in both),
            ",".join(request["listeners"]),
            *map(header_versions, both),
            *apis[str(request["key"])],
        ]


class Samples:
    """Confirms the samples of an earlier release, and makes new ones."""

    def __init__(self, ask: Ask, old: dict[str, Json], new: dict[str, Json]) -> None:
        self._ask, self._old, self._new = ask, old, new

    def renew(self, line: Json) -> Json | None:
        """Return the sample, with Kafka's new reason if it is refused for another one. None if it no longer holds."""
        if line.get("kind") == "header-verdict":
            answer = self._ask("header", hex=line["hex"])
        elif "msg" not in line:  # a frame, whose body the other samples cover
            name = line["api"] + line["kind"].title() if "api" in line else line.get("valueName") or line.get("name")
            return line if name not in self._old or "v" not in line or self._is_unchanged(name, line["v"]) else None
        elif (schema := self._new.get(line["msg"])) and line["v"] in versions_of(schema):
            answer = self._ask("read", v=line["v"], hex=line["hex"], **{"class": schema["class"]})
        else:
            return None
        expected = {"verdict": "ok", "left": 0, "canonical": True} | line
        if "ok" not in (expected["verdict"], answer["verdict"]):
            return line | answer
        return line if all(expected.get(key) == value for key, value in answer.items()) else None

    def make(self) -> Iterator[Json]:
        for name, schema in self._new.items():
            for version, case in itertools.product(versions_of(schema), CASES):
                if not self._is_unchanged(name, version):
                    values = Values(case, random.Random(f"{name} {version} {case}"))
                    body = values.struct(layout(schema, version), [])
                    written = self._ask("write", v=version, json=body, **{"class": schema["class"]})
                    records = {"records": values.records} if values.records else {}
                    yield {"msg": name, "v": version, "case": case} | written | records

    def _is_unchanged(self, name: str, version: int) -> bool:
        old, new = self._old.get(name), self._new.get(name)
        return bool(old and new) and layout(old, version) == layout(new, version)


def _renew_samples(samples: Samples, folder: Folder) -> Iterator[str]:
    made = list(samples.make())
    for name in (*SAMPLE_FILES.values(), "malformed.jsonl.gz", "frames.jsonl.gz", "record_frames.jsonl.gz"):
        pairs = [(line, samples.renew(line)) for line in folder.read(name)]
        added = [line for line in made if name == _file_of(line["msg"])]
        folder.write(name, [new for _, new in pairs if new] + added)
        for verb, lines in (("dropped", [old for old, new in pairs if new is None]), ("added", added)):
            if counts := Counter(map(_subject_of, lines)):
                yield f"{name}: {verb} {counts.total()} samples of {', '.join(counts)}"
        refusals = Counter((old["verdict"], new["verdict"]) for old, new in pairs if new and new != old)
        for (before, after), count in refusals.items():
            yield f"{name}: {count} samples are refused with {after} instead of {before}"


def _subject_of(line: Json) -> str:
    name = line.get("msg") or line.get("api")
    return f"{name} v{line['v']}" if name else line.get("valueName") or line.get("name") or line["kind"]


def _file_of(message: str) -> str:
    return next(name for suffix, name in SAMPLE_FILES.items() if message.endswith(suffix))


class Values:
    """Seeded values for one sample, in the JSON that Kafka's converter reads."""

    def __init__(self, case: str, chance: random.Random) -> None:
        self._case, self._chance = case, chance
        self.records: list[Json] = []
        """The bytes of each `records` field, which Kafka's JSON does not show."""

    def struct(self, fields: list[Json], path: list[Json]) -> Json:
        return {field["name"]: self._field(field, [*path, field["name"]]) for field in fields}

    def _field(self, field: Json, path: list[Json]) -> Json:
        wants_null = self._case == "nulls" or (self._case == "default" and field["default"] is None)
        is_null = wants_null and field["is_nullable"]
        if field["type"] == "records":
            data = None if is_null else self._chance.randbytes(9)
            self.records.append({"path": path, "hex": data and data.hex()})
            return data and base64.b64encode(data).decode()
        if is_null:
            return None
        if self._case == "default" and field["default"] not in (None, {}):
            return field["default"]
        if field["type"].startswith("[]"):
            return [self._value(field, [*path, index]) for index in range(self._chance.randint(1, 2))]
        return self._value(field, path)

    def _value(self, field: Json, path: list[Json]) -> Json:
        chance, kind = self._chance, field["type"].removeprefix("[]")
        match kind:
            case _ if field["fields"] is not None:
                return self.struct(field["fields"], path)
            case "bool":
                return chance.random() < 0.5
            case "float64":
                return chance.uniform(-1e6, 1e6)
            case "string":
                return "".join(chance.choices("abcXYZ019.-é€", k=chance.randint(1, 12)))
            case "bytes":
                return base64.b64encode(chance.randbytes(chance.randint(0, 12))).decode()
            case "uuid":
                return base64.urlsafe_b64encode(chance.randbytes(16)).decode()[:22]
        bits = int(kind.partition("int")[2])
        return chance.getrandbits(bits) - (0 if kind.startswith("u") else 1 << bits - 1)
