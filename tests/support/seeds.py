"""A pytest plugin that gives the soak's tests new seeds in each run.

The soak chooses a random number, and passes it in the variable SEED. In a test that is marked `soak`, that number is
added to the parameter `seed`, or to each number of the range `seeds`. So the case `[12]` gets the seed SEED + 12. Its
id stays the same, and the same SEED repeats a failure.
"""

import os


def pytest_itemcollected(item):
    if not (os.environ.get("SEED") and item.get_closest_marker("soak") and hasattr(item, "callspec")):
        return
    shift, parameters = int(os.environ["SEED"]), item.callspec.params
    if "seed" in parameters:
        parameters["seed"] += shift
    if isinstance(seeds := parameters.get("seeds"), range):
        parameters["seeds"] = range(seeds.start + shift, seeds.stop + shift, seeds.step)
