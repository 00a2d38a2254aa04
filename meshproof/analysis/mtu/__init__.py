"""NET-MTU: judges for path MTU and tunnel encapsulation."""
