"""The guarantees of the sticky task assignor."""

import random
from collections import Counter
from dataclasses import replace

from ottla.server.broker.groups.streams.assignor import assign
from ottla.server.broker.groups.streams.member import StreamsMember
from ottla.server.broker.groups.streams.tasks import Role, Task
from ottla.server.broker.runtime.time_slices import run_to_completion


def member(name, *tasks):
    """The first letter of the name is the process."""
    return StreamsMember(member_id=name, process_id=name[0], assigned=dict.fromkeys(tasks, 1))


def active(tasks):
    return {task for task in tasks if task.role is Role.ACTIVE}


def test_random_groups_are_complete_balanced_and_sticky():
    for seed in range(100):
        rng = random.Random(seed)
        counts, replicas = {key: rng.randint(1, 9) for key in "012"}, {"1": rng.randint(0, 2)}
        members = []
        for number in range(8):
            members = [one for one in members if rng.random() < 0.85] + [member(f"{rng.choice('abcd')}{number}")]
            targets = run_to_completion(assign(members, counts, replicas, {}))

            copies = min(replicas["1"], len({one.process_id for one in members}) - 1)
            expected = [Task(key, partition) for key in counts for partition in range(counts[key])]
            expected += [Task("1", partition, Role.STANDBY) for partition in range(counts["1"])] * copies
            assert Counter(task for tasks in targets.values() for task in tasks) == Counter(expected)
            assert len({(name[0], task[:2]) for name, tasks in targets.items() for task in tasks}) == len(expected)
            loads = [len(active(tasks)) for tasks in targets.values()]
            assert max(loads) - min(loads) <= 1
            for one in members:
                old, new = active(one.assigned), active(targets[one.member_id])
                assert old <= new or new <= old, seed
            members = [replace(one, assigned=dict.fromkeys(targets[one.member_id], 1)) for one in members]


def test_an_orphaned_task_follows_its_state():
    task = Task("0", 0)
    offsets = {"b": {task: 5}, "c": {task: 9}}
    members = [member("a"), member("b"), member("c")]
    assert run_to_completion(assign(members, {"0": 1}, {}, offsets))["c"] == {task}
    assert run_to_completion(assign([*members, member("d", task.as_role(Role.STANDBY))], {"0": 1}, {}, offsets))[
        "d"
    ] == {task}


def test_a_task_that_must_move_prefers_a_thread_of_the_same_process():
    members = [member("a"), member("b1", Task("0", 0), Task("0", 1)), member("b2")]
    assert run_to_completion(assign(members, {"0": 2}, {}, {}))["b2"] == {Task("0", 1)}


def test_tasks_are_spread_over_processes_and_subtopologies_over_members():
    targets = run_to_completion(assign([member(name) for name in ("a1", "a2", "b1", "b2")], {"0": 2}, {}, {}))
    assert {name[0] for name, tasks in targets.items() if tasks} == {"a", "b"}
    everything = [Task(key, partition) for key in "01" for partition in range(2)]
    assert run_to_completion(assign([member("a", *everything), member("b")], {"0": 2, "1": 2}, {}, {}))["b"] == {
        Task("0", 1),
        Task("1", 1),
    }
