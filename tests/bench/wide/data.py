"""The keys that the rows work on. A seed chooses their sizes and values."""

import functools
import json
import random
import re
from dataclasses import dataclass

# A shape has about this many elements or bytes in all of its keys, within the bounds below.
ELEMENTS, BYTES = 200_000, 32 << 20
KEYS_MIN, KEYS_MAX = 2, 20_000
ELEMENTS_PER_COMMAND = 500
WORDS = [
    "order",
    "paid",
    "sent",
    "user",
    "cart",
    "item",
    "price",
    "north",
    "south",
    "blue",
    "green",
    "open",
    "closed",
    "weekly",
    "report",
    "draft",
]


def document(rng, size):
    """JSON of about this many bytes, as an application would cache it."""
    items, length = [], 0
    while length < size - 60:
        item = {
            "id": rng.randrange(10**6),
            "name": " ".join(rng.choices(WORDS, k=3)),
            "price": rng.randrange(10**4) / 100,
            "tags": rng.choices(WORDS, k=2),
            "active": rng.random() < 0.5,
        }
        items.append(item)
        length += len(json.dumps(item))
    return json.dumps(
        {"key": rng.randbytes(8).hex(), "items": items}, separators=(",", ":")
    ).encode()


@dataclass(frozen=True)
class Shape:
    """A kind of keys, and the bytes or elements of each."""

    kind: str
    size: int = 100

    def __str__(self):
        unit = " B" if self.kind in ("string", "bitmap") else ""
        return "" if self.kind == "none" else f"{self.kind} of {self.size:,}{unit}"


class Data:
    """The keys of one shape. All collections have the same members, so that a look-up is a hit."""

    def __init__(self, shape, seed):
        self.kind = shape.kind
        self.rng = rng = random.Random(f"{seed} {shape}")
        self.size = round(shape.size * rng.uniform(0.8, 1.2))

        is_text = self.kind in ("string", "bitmap")
        count = 10 if self.kind == "hyperloglog" else (BYTES if is_text else ELEMENTS) // self.size
        self.keys = [
            f"{rng.choice(WORDS)}:{number}" for number in range(min(max(count, KEYS_MIN), KEYS_MAX))
        ]
        self.members = [] if is_text else [self.new_member() for _ in range(self.size)]
        self.values = [" ".join(rng.choices(WORDS, k=rng.randint(3, 7))) for _ in range(1000)]

    @functools.cached_property
    def texts(self):
        return [document(self.rng, 2 * self.size + 200)[: self.size] for _ in range(4)]

    @functools.cached_property
    def documents(self):
        return [document(self.rng, 1000) for _ in range(64)]

    def new_member(self):
        if self.kind == "set of integers":
            return self.rng.randrange(10**9)
        return f"{self.rng.choice(WORDS)}:{self.rng.randbytes(5).hex()}"

    def draw(self, name):
        """A random word for a placeholder of a row."""
        rng = self.rng
        match name:
            case "key":
                return rng.choice(self.keys)
            case "member":
                return rng.choice(self.members)
            case "new":
                return self.new_member()
            case "text":
                return rng.choice(self.texts)
            case "value":
                return rng.choice(self.values)
            case "document":
                return rng.choice(self.documents)
            case "index":
                return rng.randrange(self.size)
            case "score":
                return round(rng.uniform(0, 10**6), 3)
            case "id":
                return f"{rng.randrange(self.size) + 1}-0"
            case "longitude":
                return round(rng.uniform(13, 14), 5)
            case "latitude":
                return round(rng.uniform(52, 53), 5)
        raise ValueError(f"no placeholder is called {name}")

    def fill_in(self, template, **fixed):
        """The commands of a template such as `HSET $key $new $value; HDEL $key $new`.

        A placeholder has one word in all of them. With a digit, as in `$key2`, it has another.
        """
        words = dict(fixed)
        for name in re.findall(r"\$(\w+)", template):
            if name not in words:
                words[name] = self.draw(name.rstrip("0123456789"))
        return [
            [words.get(word[1:], word) if word[0] == "$" else word for word in part.split()]
            for part in template.split(";")
        ]

    def commands(self):
        """The commands that create the keys."""
        for key in self.keys:
            match self.kind:
                case "none":
                    return
                case "string":
                    yield "SET", key, self.draw("text")
                case "bitmap":
                    yield "SET", key, self.rng.randbytes(self.size)
                case "stream":
                    for number in range(1, self.size + 1):
                        yield (
                            "XADD",
                            key,
                            f"{number}-0",
                            "event",
                            self.draw("value"),
                            "user",
                            number,
                        )
                    yield "XGROUP", "CREATE", key, "workers", "$"
                case _:
                    yield from self.additions(key)

    def additions(self, key):
        command, element = {
            "hash": ("HSET", "$member $value"),
            "list": ("RPUSH", "$member"),
            "set": ("SADD", "$member"),
            "set of integers": ("SADD", "$member"),
            "sorted set": ("ZADD", "$score $member"),
            "places": ("GEOADD", "$longitude $latitude $member"),
            "hyperloglog": ("PFADD", "$new"),
        }[self.kind]
        names = [word[1:] for word in element.split()]

        for start in range(0, self.size, ELEMENTS_PER_COMMAND):
            members = self.members[start : start + ELEMENTS_PER_COMMAND]
            yield (
                command,
                key,
                *(
                    member if name == "member" else self.draw(name)
                    for member in members
                    for name in names
                ),
            )
