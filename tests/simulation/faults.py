"""The faults of a run. Each seed enables only some kinds, so that one kind does not always hide another."""

import asyncio
from functools import partial

from tests.simulation.loop import DAY, HOUR

DISK_FAULTS = ("full_disk", "no_descriptors", "io_errors", "failed_close", "slow_disk")
WITHOUT_RESTART = (*DISK_FAULTS, "lost_responses", "disconnect", "client_death", "clock_step")
KINDS = (*WITHOUT_RESTART, "failed_fsync", "kill", "shutdown", "power_cut")
RARE_OPERATIONS = (
    "rename",
    "remove",
    "remove_tree",
    "make_directory",
    "truncate",
    "sync_directory",
    "sync_file",
    "sync",
)
ACKNOWLEDGEMENTS = ("PRODUCE", "OFFSET_COMMIT", "END_TXN", "INIT_PRODUCER_ID", "SHARE_ACKNOWLEDGE", "SYNC_GROUP")


class Faults:
    def __init__(self, world, excluded=()):
        self.victims = []
        """The clients that may die."""
        self._world = world
        self._random = world.random
        self._device = world.device
        self._machine = world.machine
        kinds = [getattr(self, name) for name in WITHOUT_RESTART]
        self._restarts = [self.kill, self.shutdown]
        if world.chance(0.4):  # a restart repairs most of what the other faults break
            if world.settings.get("ottla.flush.policy") != "os":
                self._restarts.append(self.power_cut)
                kinds.append(self.failed_fsync)
            kinds += self._restarts * 2
        self._kinds = [kind for kind in kinds if world.chance(0.5) and kind.__name__ not in excluded]
        self._must_shut_down = False

    async def inject(self, seconds):
        """Start and end faults for about this long. The last ones remain until `heal`."""
        world = self._world
        deadline = world.loop.now + seconds
        while world.loop.now < deadline:
            if world.chance(0.4):
                self.heal()
            if self._kinds:
                self._schedule(self._random.choice(self._kinds))
            await self._supervise()
            await asyncio.sleep(self._random.choice((1, 3, 3, 10, 10, 50)))

    def _schedule(self, fault):
        """Begin a fault now, in the middle of whatever the broker does next, or at a moment of a certain kind."""
        chosen, begin = self._random.random(), partial(self._begin, fault)
        if fault == self.client_death or chosen < 0.25:
            begin()
        elif chosen < 0.65:
            self._device.triggers[self._device.operations + self._random.randint(1, 25)] = begin
        else:
            moments = ACKNOWLEDGEMENTS if fault in self._restarts and chosen < 0.85 else RARE_OPERATIONS
            self._device.triggers[self._random.choice(moments)] = begin

    def _begin(self, fault):
        """Another fault often follows while the broker handles this one, or while it starts or stops."""
        self._world.trace("fault:", fault.__name__)
        fault()
        following = self._random.choice(self._kinds)
        if following != self.client_death and self._world.chance(0.35):
            operations = self._random.randint(1, self._random.choice((8, 150)))
            self._device.triggers[self._device.operations + operations] = partial(self._begin, following)

    async def _supervise(self):
        if self._must_shut_down:
            self._must_shut_down = False
            await self._machine.stop()
        return await self._machine.start()

    async def restart(self):
        """Restart in any way. Returns the reason if startup fails."""
        self._random.choice(self._restarts)()
        return await self._supervise()

    def heal(self):
        self._world.trace("fault: none")
        self._device.heal()
        self._world.threads.slowest_seconds = self._world.response_loss_rate = 0

    def full_disk(self):
        """Sometimes another program also takes all the space that the broker frees."""
        used = self._machine.disk.used_bytes()
        self._device.capacity_bytes = self._random.choice((0, used, used + self._random.randrange(500)))

    def no_descriptors(self):
        self._device.max_open_files = self._random.choice((0, len(self._machine.disk.open_files)))

    def io_errors(self):
        self._device.error_rate = self._random.choice((0.03, 0.2, 1))

    def failed_close(self):
        self._device.close_error_rate = self._random.choice((0.2, 1))

    def failed_fsync(self):
        self._device.sync_error_rate = self._random.choice((0.03, 0.3))
        if self.kill in self._kinds and self._world.chance(0.5):  # before the broker can record the failure
            self._device.after_failed_sync = self.kill

    def slow_disk(self):
        self._world.threads.slowest_seconds = self._random.choice((0.5, 5, 40))

    def lost_responses(self):
        self._world.response_loss_rate = self._random.choice((0.1, 0.4))

    def disconnect(self):
        for transport in list(self._machine.process.transports):
            transport.abort()

    def client_death(self):
        for client in self.victims:
            if self._world.chance(0.3):
                client.kill()
                if self._world.chance(0.5):
                    client.start()

    def clock_step(self):
        """Forward steps stay below `producer.id.expiration.ms`, after which Kafka also forgets a producer."""
        self._world.loop.step_wall_clock(self._random.choice((-DAY, -HOUR, -5, 5, HOUR)))

    def kill(self):
        self._machine.kill()

    def power_cut(self):
        self._machine.cut_power()

    def shutdown(self):
        self._must_shut_down = True
