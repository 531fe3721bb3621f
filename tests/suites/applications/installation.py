"""Installs the applications of this folder in target/suites, or below LARDER_TEST_TOOLS.

Those that are not written in Python need Debian's PACKAGES. MediaWiki is only unpacked from its package, which would bring a web server if it were installed.
"""

import filecmp
import shutil
import subprocess
import sys
import venv

import sites
from sites import HERE, INSTALLED

PACKAGES = "haproxy php-cli php-intl php-mbstring php-redis php-sqlite3 php-xml ruby-sidekiq"
PROGRAMS = ["haproxy", "javac", "mvn", "php", "sidekiq"]
PHP_EXTENSIONS = ["intl", "mbstring", "pdo_sqlite", "redis", "xml"]
# These applications need nothing but the Python libraries.
IN_PYTHON = {"Celery", "RQ", "django-cacheops", "Flask-JWT-Extended"}
# A part of the installation is current while it has the same copies of its files.
PYTHON_SOURCES = ["requirements.txt"]
OTHER_SOURCES = ["pom.xml", "Sessions.java"]


def prepare(options):
    """Installs what the named applications lack. With --install or --is-installed, the program ends here."""
    only_python = set(options.names) <= IN_PYTHON
    if options.is_installed:
        sys.exit(0 if is_installed(only_python) else 1)
    if not is_installed(only_python):
        install(only_python)
    if options.install:
        sys.exit()


def is_installed(only_python=False):
    return is_current(PYTHON_SOURCES) and (only_python or is_current(OTHER_SOURCES) and has_packages())


def is_current(sources):
    same, _, _ = filecmp.cmpfiles(HERE, INSTALLED, sources, shallow=False)
    return same == sources


def has_packages():
    if not all(map(shutil.which, PROGRAMS)):
        return False
    return set(PHP_EXTENSIONS) <= set(subprocess.run(["php", "-m"], capture_output=True, text=True).stdout.split())


def install(only_python=False):
    if not only_python and not has_packages():
        sys.exit(f"Some programs are missing. Install Java 25 and Maven 3.10, and run: apt-get install {PACKAGES}")
    print("== installing the applications", file=sys.stderr)
    shutil.rmtree(INSTALLED, ignore_errors=True)
    venv.create(INSTALLED / "venv", with_pip=True)
    step(sites.PYTHON, "-m", "pip", "--disable-pip-version-check", "install", "--requirement", HERE / "requirements.txt")
    if not only_python:
        install_spring()
        install_wiki()
    for name in PYTHON_SOURCES if only_python else PYTHON_SOURCES + OTHER_SOURCES:
        shutil.copy(HERE / name, INSTALLED)


def own_python(name, packages):
    """Returns the Python of an environment with only these packages, and installs it at its first use."""
    folder = INSTALLED / name
    python, record = folder / "bin/python", folder / "packages.txt"
    if not record.exists() or record.read_text().split() != packages:
        print(f"== installing {name}", file=sys.stderr)
        venv.create(folder, clear=True, with_pip=True)
        step(python, "-m", "pip", "--disable-pip-version-check", "install", *packages)
        record.write_text("\n".join(packages))
    return python


def step(*words):
    done = subprocess.run(words, cwd=INSTALLED, stdout=subprocess.PIPE, text=True)
    if done.returncode:
        sys.exit(f"{words[0]} has failed:\n{done.stdout}")


def install_spring():
    step("mvn", "-q", "-B", "-f", HERE / "pom.xml", "dependency:copy-dependencies", f"-DoutputDirectory={INSTALLED}/java")
    step("javac", "--class-path", "java/*", "-d", "java", HERE / "Sessions.java")


def install_wiki():
    step("apt-get", "download", "-qq", "mediawiki", "mediawiki-classes")
    for package in INSTALLED.glob("*.deb"):
        step("dpkg-deb", "--extract", package, INSTALLED)
        package.unlink()
    database = ["--dbtype", "sqlite", "--dbpath", INSTALLED / "data"]
    site = ["--server", f"http://127.0.0.1:{sites.WIKI_PORT}", "--scriptpath", "", "--skins", "Vector"]
    account = ["--pass", sites.WIKI_PASSWORD, "Wiki", sites.WIKI_USER]
    step("php", sites.WIKI / "maintenance/install.php", "--confpath", INSTALLED, *database, *site, *account)
    settings = INSTALLED / "LocalSettings.php"
    # Debian's defaults write to /var.
    settings.write_text(settings.read_text().replace('require_once "$IP/includes/PlatformSettings.php";', ""))
    step("php", sites.WIKI / "maintenance/rebuildLocalisationCache.php", "--conf", settings, "--lang", "en")
    add_templates(settings)
    # Each run has its own copy of the database.
    settings.write_text(settings.read_text().replace(f'"{INSTALLED}/data"', "getenv('WIKI_DATA')"))


def add_templates(settings):
    def maintain(script, *arguments):
        step("php", sites.WIKI / "maintenance" / script, "--conf", settings, *arguments)

    files = [INSTALLED / f"{page}.txt" for page in sites.PAGES]
    for file in files:
        file.write_text(sites.OLD_TEXT)
    maintain("importTextFiles.php", "--prefix", "Template:", *files)
    maintain("runJobs.php")
    # MediaWiki caches an old template for a day, but a new one only for 30 seconds.
    maintain("sql.php", "--query", "UPDATE page SET page_touched = '20200101000000' WHERE page_namespace = 10")
