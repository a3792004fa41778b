"""A cluster under its workload and observer, with overlapping faults from a seed or with one fault at a time."""

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from random import Random

from tests.server.cluster.hosts.faults import FAULTS
from tests.server.cluster.hosts.network import BROKERS
from tests.server.cluster.hosts.observer import Observer
from tests.server.cluster.hosts.site import running_site
from tests.server.cluster.hosts.workload import PRODUCERS, Workload
from tests.support.polling import wait_until

RECOVERY_SECONDS = 420
"""A broker whose fault has recurred stays out for up to five minutes."""
MIN_MEASURED_SECONDS, MAX_MEASURED_SECONDS = 25, 90


def say(text):
    print(time.strftime("%X"), text, flush=True)


class Run:
    def __init__(self, site, workload, observer):
        self._site, self._workload, self._observer = site, workload, observer
        self.faults = [name for name, fault in FAULTS.items() if fault.store in (None, site.store)]

    def draw_faults(self, seed, minutes):
        """Run rounds of up to three overlapping faults. The seed fixes those, but not the timing of the processes."""
        rng, deadline, deck = Random(seed), time.monotonic() + minutes * 60, []
        while time.monotonic() < deadline:
            deck = deck or rng.sample(self.faults, len(self.faults))
            names = [deck.pop() for _ in range(min(rng.randint(2, 3), len(deck)))]
            plans = [(name, rng.choice(BROKERS), rng.uniform(0, 12), rng.uniform(3, 45)) for name in names]
            with ThreadPoolExecutor(len(plans)) as pool:
                strikes = [pool.submit(self._strike, *plan) for plan in plans]
                while not all(strike.done() for strike in strikes):
                    self._pass_time(1)
            for strike in strikes:
                strike.result()
            self.recover()

    def _strike(self, name, host, after_seconds, seconds):
        time.sleep(after_seconds)
        say(f"{name} at {host} for {seconds:.0f} s")
        with FAULTS[name].begin(self._site, host):
            time.sleep(seconds)

    def measure(self, name, host):
        """Return a row of the manual's table: the seconds until the broker is not ready, and the producers' waits."""
        fault, started_at = FAULTS[name], time.time()
        say(f"{name} at {host}")
        with fault.begin(self._site, host):
            self._pass_time(fault.seconds or MIN_MEASURED_SECONDS)
            while not fault.seconds and not self._workload.has_resumed(started_at + MIN_MEASURED_SECONDS - 2):
                if time.time() > started_at + MAX_MEASURED_SECONDS:
                    break
                self._pass_time(1)
            ended_at = time.time()
        self.recover()
        unready = [f"{at - started_at:.0f}" for at in self._observer.unready_at[host] if started_at < at < ended_at]
        waits = [self._workload.longest_wait(producer, started_at, ended_at) for producer in PRODUCERS]
        is_cut_short = not fault.seconds and ended_at > started_at + MAX_MEASURED_SECONDS
        cells = [
            f"over {MAX_MEASURED_SECONDS}" if is_cut_short and wait > MAX_MEASURED_SECONDS else f"{wait:.0f}"
            for wait in waits
        ]
        return f"| {' | '.join((fault.description, next(iter(unready), 'Stays ready'), *cells))} |"

    def recover(self):
        """Start the brokers that were killed and replace a former primary. Everything else must recover by itself."""
        site, started_at = self._site, time.time()
        site.repair()

        def is_ready():
            self._pass_time(1)
            return all(map(site.is_ready, BROKERS)) and self._workload.has_resumed(started_at)

        wait_until(lambda: is_ready() and not site.health()["problems"], site.health, seconds=RECOVERY_SECONDS)
        say(f"recovered in {time.time() - started_at:.0f} s")

    def _pass_time(self, seconds):
        time.sleep(seconds)
        self._workload.supervise()
        for host in set(BROKERS) - self._site.crashed:
            self._site.brokers[host].check_running()


@contextmanager
def checked_run(folder, store):
    """Yield a `Run`, and then check the records and the observer's findings. All logs are in `folder`."""
    with running_site(folder, store=store, has_standby=True) as site:
        site.start(*BROKERS)
        workload = Workload(site)
        with Observer(site) as observer:
            run = Run(site, workload, observer)
            wait_until(workload.is_consuming, seconds=RECOVERY_SECONDS)
            run.recover()
            yield run
        say("checking the records")
        say(workload.verify())
        checked = site.tool("check", "--deep")
        assert checked.returncode == 0, checked.stdout + checked.stderr
        assert observer.untruths == []
