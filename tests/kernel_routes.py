"""Convert netlink tables to facts, through the code of both the agent and the runner."""

from meshproof.probes.agent.routes import route_rows
from meshproof.probes.observers.routing.kernel import parse_route_rows


def read_routes(region, node, tables):
    """Return the routes in a result of the agent's `kernel` operation."""
    return parse_route_rows(region, node, "\n".join(route_rows(tables, None)))
