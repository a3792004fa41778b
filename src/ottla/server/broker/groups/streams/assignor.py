"""The `sticky` assignor, which balances tasks while moving as little state as it can.

In order of priority:

1. No process has two copies of a task. Standby tasks that would break this rule are omitted.
2. Members' numbers of active tasks differ by at most one.
3. An active task stays with its member, or else goes to a process that has its state. So does a standby task.
4. The remaining tasks go to the least loaded members, spread over processes.
"""

import heapq
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from operator import attrgetter, itemgetter
from typing import Final

from ottla.server.broker.groups.streams.member import StreamsMember
from ottla.server.broker.groups.streams.tasks import Role, Task, TaskOffsets, tasks_of
from ottla.server.broker.runtime.time_slices import Steps

_ACTIVE: Final = Role.ACTIVE
"""Looking up a member of an enum is slow, and happens several times for each task."""


def assign(
    members: Collection[StreamsMember],
    task_counts: Mapping[str, int],
    standby_replicas: Mapping[str, int],
    offsets: Mapping[str, TaskOffsets],
) -> Steps[dict[str, frozenset[Task]]]:
    """Return the target assignment by member id.

    Args:
        members: At least one member.
        task_counts: The number of tasks of each subtopology.
        standby_replicas: The number of standby copies for each stateful subtopology.
        offsets: The local state that each member has reported.
    """
    placement = _Placement(members)
    owners = {task: [member] for member in members for task in member.assigned if task.role is _ACTIVE}
    replicas = yield from _members_with_state(members, offsets)
    active = [task for key, count in task_counts.items() for task in tasks_of(key, range(count))]
    yield from placement.place(active, owners, replicas)
    other_processes = len({member.process_id for member in members}) - 1
    standby = [
        task.as_role(Role.STANDBY)
        for task in active
        if task.subtopology_id in standby_replicas
        for _ in range(min(standby_replicas[task.subtopology_id], other_processes))
    ]
    yield from placement.place(standby, owners, replicas)
    return {member_id: frozenset(tasks) for member_id, tasks in placement.tasks.items()}


type _Candidates = Mapping[Task, Sequence[StreamsMember]]
"""Members by active task, best first."""


def _members_with_state(members: Iterable[StreamsMember], offsets: Mapping[str, TaskOffsets]) -> Steps[_Candidates]:
    """Rank the members that have a task's state: running copies first, then by how much they have restored."""
    ranked = []
    for member in members:
        restored = offsets.get(member.member_id, {})
        running = {task.as_role(_ACTIVE) for task in member.owned}
        for task in running.union(restored):
            ranked.append(((task not in running, -restored.get(task, 0), member.member_id), task, member))
            yield
    candidates = defaultdict(list)
    for _, task, member in sorted(ranked, key=itemgetter(0)):
        candidates[task].append(member)
        yield
    return candidates


class _Placement:
    """An assignment under construction."""

    def __init__(self, members: Iterable[StreamsMember]) -> None:
        self.tasks: dict[str, list[Task]] = {}
        self._threads: dict[str, list[tuple[int, str]]] = defaultdict(list)
        """For each process, a heap of its members by load. Loads are refreshed when they reach the top."""
        self._hosted: dict[str, set[Task]] = defaultdict(set)
        self._quota = 0
        self._spare = 0
        """How many more members may exceed the quota by one."""
        for member in members:
            self.tasks[member.member_id] = []
            heapq.heappush(self._threads[member.process_id], (0, member.member_id))

    def place(self, tasks: list[Task], owners: _Candidates, replicas: _Candidates) -> Steps[None]:
        loads = [len(assigned) for assigned in self.tasks.values()]
        self._quota, self._spare = divmod(sum(loads) + len(tasks), len(loads))
        self._spare -= sum(load > self._quota for load in loads)
        if owners or replicas:  # in this order, a member that sheds tasks keeps a part of every subtopology
            tasks = sorted(tasks, key=attrgetter("partition", "subtopology_id"))
        for candidates, any_thread in ((owners, False), (replicas, False), (replicas, True)):
            if candidates:
                offered, tasks = tasks, []
                for task in offered:
                    if not self._stick(task, candidates, any_thread=any_thread):
                        tasks.append(task)
                    yield
        yield from self._spread(sorted(tasks))

    def _stick(self, task: Task, candidates: _Candidates, *, any_thread: bool) -> bool:
        """Give the task to the best candidate below its quota, or with `any_thread` to a member of its process."""
        key = task.as_role(_ACTIVE)
        for member in candidates.get(key, ()):
            member_id = self._idlest(member.process_id) if any_thread else member.member_id
            load = len(self.tasks[member_id])
            if load < self._quota + (self._spare > 0) and key not in self._hosted[member.process_id]:
                self._spare -= load == self._quota
                self.tasks[member_id].append(task)
                self._hosted[member.process_id].add(key)
                return True
        return False

    def _spread(self, tasks: list[Task]) -> Steps[None]:
        heap = sorted(map(self._rank, self._threads))
        for task in tasks:
            key, skipped = task.as_role(_ACTIVE), []
            while key in self._hosted[heap[0][2]]:
                skipped.append(heapq.heappop(heap))
            _, _, process_id, member_id = heap[0]
            self.tasks[member_id].append(task)
            self._hosted[process_id].add(key)
            heapq.heapreplace(heap, self._rank(process_id))
            for rank in skipped:
                heapq.heappush(heap, rank)
            yield

    def _rank(self, process_id: str) -> tuple[int, float, str, str]:
        """Return the process's place in the order of loads. It ends with the process and its idlest member."""
        member_id = self._idlest(process_id)
        average = len(self._hosted[process_id]) / len(self._threads[process_id])
        return len(self.tasks[member_id]), average, process_id, member_id

    def _idlest(self, process_id: str) -> str:
        heap = self._threads[process_id]
        while True:
            load, member_id = heap[0]
            if load == len(self.tasks[member_id]):
                return member_id
            heapq.heapreplace(heap, (len(self.tasks[member_id]), member_id))
