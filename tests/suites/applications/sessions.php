<?php
// A site with a login form, whose sessions phpredis stores.

ini_set('session.save_handler', 'redis');
ini_set('session.save_path', 'tcp://127.0.0.1:' . getenv('REDIS_PORT'));
ini_set('session.gc_maxlifetime', '1440');
session_start();

switch (parse_url($_SERVER['REQUEST_URI'], PHP_URL_PATH)) {
    case '/logout':
        session_destroy();
        header('Location: /form');
        break;
    case '/form':
        if (isset($_GET['next'])) {
            $_SESSION['next'] = $_GET['next'];
        }
        echo $_SESSION['token'] = bin2hex(random_bytes(16));
        break;
    case '/login':
        if ($_POST['token'] === ($_SESSION['token'] ?? null)) {
            session_regenerate_id(true);
            $_SESSION['user'] = 'visitor';
        }
        header('Location: ' . ($_SESSION['next'] ?? '/'));
        break;
    default:
        echo $_SESSION['user'] ?? 'anonymous';
}
