"""WordPress and MariaDB from Debian's packages, and an author who uses them over HTTP."""

import urllib.request
import xmlrpc.client
from dataclasses import dataclass
from http.client import HTTPException
from pathlib import Path
from typing import Any
from urllib.parse import urlencode, urlsplit

from ..common import Failure, base_rootfs, cached, expect, install_into, run, wait_until
from ..common.images import busybox_layer, write_archive, write_images
from ..common.recipes import PATH

PORT = 8080
USER, PASSWORD = "author", "password-of-the-test"

COMPOSE_FILE = f"""
services:
  db:
    image: mariadb
    restart: always
    environment:
      MARIADB_PASSWORD: secret
    volumes:
      - ./data/db:/var/lib/mysql
    healthcheck:
      test: netstat -ltn | grep -q 3306
      interval: 1s
      retries: 120
  wordpress:
    image: wordpress
    restart: always
    depends_on:
      db: {{condition: service_healthy}}
    environment:
      WORDPRESS_DB_HOST: db
      WORDPRESS_DB_PASSWORD: secret
    ports:
      - {PORT}:80
    volumes:
      - ./data/uploads:/var/lib/wordpress/wp-content/uploads
"""

PACKAGES = ["mariadb-server", "wordpress", "wordpress-theme-twentytwentythree", "php-xml"]
CONFIGURE = """
cat >/etc/mysql/mariadb.conf.d/99-image.cnf <<END
[mysqld]
bind-address=0.0.0.0
skip-name-resolve
innodb-log-file-size=8M
END
cat >/etc/apache2/sites-available/000-default.conf <<END
ServerName wordpress
ErrorLog /dev/stderr
DocumentRoot /usr/share/wordpress
Alias /wp-content /var/lib/wordpress/wp-content
<Directory /var/lib/wordpress/wp-content>
    Require all granted
</Directory>
END
cat >/etc/wordpress/config-default.php <<'END'
<?php
define('DB_NAME', 'wordpress');
define('DB_USER', 'wordpress');
define('DB_HOST', getenv('WORDPRESS_DB_HOST'));
define('DB_PASSWORD', getenv('WORDPRESS_DB_PASSWORD'));
define('WP_CONTENT_DIR', '/var/lib/wordpress/wp-content');
define('WP_HOME', 'http://' . $_SERVER['HTTP_HOST']);
define('WP_SITEURL', WP_HOME);
define('WP_HTTP_BLOCK_EXTERNAL', true);
define('DISABLE_WP_CRON', true);
// Without this, the installer requests its own pages to choose a style of links.
$wp_filter['pre_http_request'][10][] = ['accepted_args' => 0, 'function' => fn() => new WP_Error()];
END
"""
# The test copies the images several times, so they have only the files that it needs.
PACK = r"""
rm /usr/lib/php/*/gd.so /usr/lib/php/*/fileinfo.so /etc/php/*/*/conf.d/*-gd.ini \
    /etc/php/*/*/conf.d/*-fileinfo.ini
programs="/usr/sbin/apache2 /usr/sbin/mariadbd /usr/bin/my_print_defaults /usr/lib/php/*/*.so
    $(grep -ho '/usr/lib/.*so' /etc/apache2/mods-enabled/*.load)"
tar -chf /layer.tar $programs $(ldd $programs | grep -o '[[:space:]]/[^ ]*' | sort -u) \
    /etc/mysql /usr/bin/mariadb-install-db /usr/share/zoneinfo/UTC /usr/share/zoneinfo/*.*
tar -rf /layer.tar --exclude='*.js' --exclude='*-rtl*.css' --exclude=images --exclude=fonts \
    /etc/passwd /etc/group /etc/mime.types /etc/apache2 /etc/php /etc/wordpress \
    /usr/share/mysql /usr/share/php /usr/share/wordpress /var/lib/wordpress
"""

START_MARIADB = """
mkdir -p /run/mysqld /var/lib/mysql
chown mysql:mysql /run/mysqld /var/lib/mysql
if [ ! -d /var/lib/mysql/mysql ]; then
    sh /usr/bin/mariadb-install-db --user=mysql --skip-test-db --force
    mariadbd --user=mysql --bootstrap <<END
FLUSH PRIVILEGES;
CREATE DATABASE wordpress;
GRANT ALL ON wordpress.* TO wordpress IDENTIFIED BY '$MARIADB_PASSWORD';
END
fi
exec mariadbd --user=mysql
"""
START_WORDPRESS = """
chown www-data /var/lib/wordpress/wp-content/uploads
. /etc/apache2/envvars
mkdir -p "$APACHE_RUN_DIR" "$APACHE_LOG_DIR"
rm -f "$APACHE_PID_FILE"
exec apache2 -DFOREGROUND
"""


def _layers() -> list[Path]:
    base = base_rootfs()

    def build(layer: Path) -> None:
        root = layer.with_name("root")
        run("cp", "-a", base, root)
        install_into(root, PACKAGES, after=CONFIGURE + PACK)
        (root / "layer.tar").rename(layer)

    inputs = (base.name, PACKAGES, CONFIGURE, PACK)
    return [busybox_layer(), cached("blog-layer.tar", inputs, build)]


def base_image() -> Path:
    """Return the archive of another image with the same layers."""
    return write_archive("blog-base", _layers(), {"Env": [PATH]})


def blog_images() -> Path:
    """Return one archive of both images."""
    layers = _layers()
    db = {"Env": [PATH], "Cmd": ["sh", "-ec", START_MARIADB], "Volumes": {"/var/lib/mysql": {}}}
    web = {"Env": [PATH], "Cmd": ["sh", "-ec", START_WORDPRESS]}
    return write_images("blog", {"mariadb:latest": (layers, db), "wordpress:latest": (layers, web)})


@dataclass(frozen=True)
class Post:
    id: str
    text: str
    # The path of an uploaded file that has the same text.
    attachment: str


@dataclass(frozen=True)
class Blog:
    address: str

    def install(self) -> None:
        self._wait_for("/wp-admin/install.php")
        form = {
            "weblog_title": "Blog",
            "user_name": USER,
            "admin_password": PASSWORD,
            "admin_password2": PASSWORD,
            "admin_email": "author@blog.test",
        }
        self._request("/wp-admin/install.php?step=2", urlencode(form))

    def publish(self, text: str) -> Post:
        file = {"name": "attachment.txt", "type": "text/plain", "bits": text.encode()}
        attachment = urlsplit(self._call("wp.uploadFile", file)["url"]).path
        post = {"post_title": "Post", "post_content": text, "post_status": "publish"}
        return Post(self._call("wp.newPost", post), text, attachment)

    def expect_posts(self, posts: list[Post]) -> None:
        """Wait for the front page. Every post and attachment must then be served."""
        self._wait_for("/")
        for post in posts:
            expect(f"{post} is served", post.text in self._request(f"/?p={post.id}"), True)
            expect(post.attachment, self._request(post.attachment), post.text)

    def _wait_for(self, path: str) -> None:
        wait_until("WordPress", lambda: self._request(path, timeout=5), 120)

    def _call(self, method: str, argument: Any) -> Any:
        call = xmlrpc.client.dumps((1, USER, PASSWORD, argument), method)
        return xmlrpc.client.loads(self._request("/xmlrpc.php", call))[0][0]

    def _request(self, path: str, body: str = "", timeout: float = 60) -> str:
        url = f"http://{self.address}:{PORT}{path}"
        try:
            with urllib.request.urlopen(url, body.encode() or None, timeout) as response:
                return str(response.read().decode())
        except (OSError, HTTPException) as error:
            raise Failure(f"{url}: {error}") from error
