"""Runs each call of a handler in a consumer span. Only a consumer with `tracing=True` imports this module."""

import inspect
from contextlib import AbstractContextManager

from ottla.client.runtime.tracing import Tracing
from ottla.client.worker.attempts import current_work
from ottla.client.worker.jobs import Batch
from ottla.client.worker.options import ProcessOptions
from ottla.client.worker.retries import RetryRequested


class HandlerSpans:
    """The spans of one consumer. A handler that returns `Retry` only waits, so its span shows no error."""

    def __init__(self, group_id: str | None) -> None:
        self._tracing = Tracing()
        self._group_id = group_id

    def around(self, options: ProcessOptions) -> ProcessOptions:
        """Return the options with a handler that runs in a span.

        Apply this after a stage's wrapper. That wrapper runs the body of a generator and serializes the outputs, which
        must name the span.
        """
        function = options.function

        async def handle(given: object) -> object:
            with self._span():
                try:
                    result = function(given)
                    return await result if inspect.isawaitable(result) else result
                except RetryRequested as request:  # from the wrapper of a stage or a replay
                    return request.retry

        def handle_on_thread(given: object) -> object:
            with self._span():
                try:
                    return function(given)
                except RetryRequested as request:
                    return request.retry

        return options.with_function(handle_on_thread if options.uses_threads else handle)

    def _span(self) -> AbstractContextManager[object]:
        work = current_work()
        if isinstance(work, Batch):
            return self._tracing.batch_span([job.record for job in work.handled], self._group_id)
        return self._tracing.record_span(work.record, self._group_id)
