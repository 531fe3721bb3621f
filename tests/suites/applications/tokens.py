"""An API whose logout revokes a token as Flask-JWT-Extended recommends: a key with the token's id and lifetime."""

import os
from datetime import timedelta

import flask
import flask_jwt_extended as jwt
import redis

app = flask.Flask(__name__)
app.config["JWT_SECRET_KEY"] = "a secret that only this test suite uses"
manager = jwt.JWTManager(app)
blocklist = redis.Redis(port=int(os.environ["REDIS_PORT"]))


@manager.token_in_blocklist_loader
def is_revoked(_header, claims):
    return blocklist.get(claims["jti"]) is not None


@app.post("/login")
def login():
    token = jwt.create_access_token("visitor", expires_delta=timedelta(seconds=int(flask.request.form["seconds"])))
    claims = jwt.decode_token(token, allow_expired=True)
    return {"text": token, "id": claims["jti"], "end": claims["exp"]}


@app.post("/logout")
@jwt.jwt_required()
def logout():
    claims = jwt.get_jwt()
    blocklist.set(claims["jti"], "", ex=claims["exp"] - claims["iat"])
    return "revoked"


@app.get("/")
@jwt.jwt_required()
def profile():
    return jwt.get_jwt_identity()
