"""The interceptor that matches requests against injected faults."""

from collections.abc import Callable
from dataclasses import dataclass

from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.schema import Message
from ottla.server.dialects.kafka.admission import Exchange
from ottla.server.dialects.kafka.errors import CloseConnection
from ottla.server.dialects.kafka.responses import RequestContext
from ottla.testing.faults.errors import inject, needs_target
from ottla.testing.faults.fault import Effect, Fault, RequestFilter
from ottla.testing.faults.groups import fail_group, part_for_group, request_groups
from ottla.testing.faults.patches import PatchingInterceptor
from ottla.testing.faults.targets import EVERYTHING, Selector, request_targets
from ottla.testing.options import REGISTRY_CLIENT_ID


@dataclass(frozen=True, slots=True)
class Rule:
    """A fault, the requests that it applies to, and its effect. None matches anything."""

    fault: Fault
    api: ApiKey | None
    requests: RequestFilter
    effect: Effect

    @property
    def selector(self) -> Selector:
        return Selector(self.requests.topic, self.requests.partition)

    def covers(self, api_key: int) -> bool:
        return self.fault.is_active and self.api in (None, api_key)


class RequestFaults(PatchingInterceptor):
    """Applies rules in order of creation. Delays add up, but a request or partition fails in only one way."""

    def __init__(self, node_of: Callable[[RequestContext], int]) -> None:
        super().__init__()
        self._node_of = node_of
        self.rules: list[Rule] = []

    def allows_fast_path(self, context: RequestContext) -> bool:
        return not any(rule.covers(ApiKey.PRODUCE) for rule in self.rules)

    def on_request(self, exchange: Exchange) -> Message | None:
        header, request = exchange.header, exchange.request
        rules = [
            rule
            for rule in self.rules
            if rule.covers(header.api_key)
            and rule.requests.client_id in (None, header.client_id)
            and rule.requests.node_id in (None, self._node_of(exchange.context))
        ]
        if not rules or request is None or header.client_id == REGISTRY_CLIENT_ID:
            return None
        targets = request_targets(request, exchange.context.broker)
        for rule in sorted(rules, key=lambda rule: rule.effect.is_failure):
            effect, error, group = rule.effect, rule.effect.error, rule.requests.group
            matched = {target for target in targets if rule.selector.matches(*target)}
            if group is not None:
                if group not in request_groups(request):
                    continue
                matched &= request_targets(part_for_group(request, group), exchange.context.broker)
            if not matched and (rule.selector != EVERYTHING or (error is not None and needs_target(request, error))):
                continue
            if error is None and exchange in self._patches:  # the client must receive an error that counted as a hit
                continue
            rule.fault.hits += 1
            exchange.delay_seconds += effect.delay_seconds
            exchange.throttle_ms = max(exchange.throttle_ms, effect.throttle_ms)
            if effect.disconnects:
                raise CloseConnection
            if effect.drops_response:
                exchange.drops_response = exchange.closes_connection = True
                break
            if error is not None and group is not None and len(request_groups(request)) > 1:
                self.patch(exchange, fail_group(request, header.api_version, group, error))
                targets = request_targets(request, exchange.context.broker)
            elif error is not None:
                outcome = inject(exchange, request, rule.selector, error)
                if outcome is None or isinstance(outcome, Message):
                    return outcome
                self.patch(exchange, outcome)  # where they overlap, the oldest fault wins
                targets -= matched
                if not targets:
                    break
        return None
