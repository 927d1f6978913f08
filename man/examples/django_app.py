"""Feature flags for Django: NODE_ID=1 gunicorn -w 4 -b 127.0.0.1:8001 django_app:application."""

import os

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import HttpRequest, JsonResponse
from django.urls import path

import raftd

# In a project, this part is a module of its own, such as cluster.py. It starts nothing.
ID = int(os.environ["NODE_ID"])
PEERS = {1: "127.0.0.1:7001", 2: "127.0.0.1:7002", 3: "127.0.0.1:7003"}
flags = raftd.ReplicatedDict[str]()
node = raftd.SharedNode(ID, PEERS, data_dir=f"data-{ID}", objects={"flags": flags}, call_timeout=20)


# views.py
def flag(request: HttpRequest, name: str) -> JsonResponse:
    """Set a flag on all hosts, or read its newest value."""
    try:
        if request.method == "PUT":
            flags[name] = request.body.decode()
        return JsonResponse({name: flags.get(name)})
    except raftd.AdminError as error:
        return JsonResponse({"error": str(error), "outcome": error.outcome}, status=503)


# urls.py and settings.py
urlpatterns = [path("flags/<name>", flag)]
settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["127.0.0.1"])

# wsgi.py: only the web server's workers load it, and manage.py's commands do not.
application = get_wsgi_application()
node.start()
