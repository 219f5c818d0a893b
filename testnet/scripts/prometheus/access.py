"""How a client reaches an agent's HTTPS listener."""

from ..common import Agent


def https_origin(agent: Agent) -> str:
    return f"https://{agent.json('status')['listeners']['http']}"


def viewer_token(agent: Agent) -> str:
    return agent.cli("token", "create", "-q", "--role", "viewer").stdout.strip()
