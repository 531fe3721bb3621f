"""Conversations in the sessions of the OpenAI Agents SDK. The messages of each session are one list."""

import asyncio
import secrets

import caller
from agents.extensions.memory import RedisSession
from redis.asyncio import Redis

TURNS_PER_SESSION = 6
# The first words of a text are the user's question, and the rest are the model's answer.
QUESTION_WORDS = 30

loop = asyncio.new_event_loop()
redis = Redis.from_url(caller.URL)


def add_turn(number, *words):
    """Reads the history and adds two items, as the SDK's runner does around a call of the model."""
    question = {"content": " ".join(words[:QUESTION_WORDS]), "role": "user"}
    text = {"annotations": [], "text": " ".join(words[QUESTION_WORDS:]), "type": "output_text"}
    answer = {"id": f"msg_{secrets.token_hex(25)}", "content": [text], "role": "assistant", "status": "completed", "type": "message"}

    session = RedisSession(f"conversation_{int(number) // TURNS_PER_SESSION}", redis_client=redis)
    loop.run_until_complete(session.get_items())
    loop.run_until_complete(session.add_items([question, answer]))
    return "ok"


caller.serve(add_turn)
