"""Pages in Django's database, whose queries django-cacheops caches and invalidates."""

import caller
import django
from django.conf import settings
from django.db import connection, models

settings.configure(
    INSTALLED_APPS=["cacheops", __name__],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
    CACHEOPS_REDIS=caller.URL,
    CACHEOPS={"*.*": {"ops": "all", "timeout": 3600}},
)
django.setup()


class Page(models.Model):
    text = models.TextField()


def edit_or_read(number, *words):
    if words:
        Page(pk=int(number), text=" ".join(words)).save()
        return "ok"
    return Page.objects.get(pk=int(number)).text


with connection.schema_editor() as editor:
    editor.create_model(Page)
caller.serve(edit_or_read)
