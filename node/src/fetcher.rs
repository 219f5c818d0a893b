//! `starling fetcher`: downloads and unpacks the URIs of a Mesos task into the working directory.
//!
//! The agent starts it with the task's own rights, so it needs no confinement of its own.

use std::fs::{self, File, Permissions};
use std::io::{self, BufRead as _, BufReader, Read, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::ExitCode;
use std::sync::mpsc;
use std::time::Duration;

use flate2::bufread::MultiGzDecoder;
use gossip_core::spec::{Download, Treatment};
use runtime::http::{Client, Proxies, Trust};
use starling_api::frameworks::workload::FetchOrder;
use url::Url;

/// A source that sends nothing for this long has failed, as in Mesos.
const STALL_MAX: Duration = Duration::from_secs(60);
const CHUNK_BYTES: usize = 64 << 10;

pub(crate) type Outcome<T = ()> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

pub(crate) fn main() -> ExitCode {
    let Some(order) = std::env::var(FetchOrder::VARIABLE)
        .ok()
        .and_then(|text| serde_json::from_str::<FetchOrder>(&text).ok())
    else {
        eprintln!("error: this command is started by the agent");
        return ExitCode::from(2);
    };
    for download in &order.downloads {
        if let Err(error) = fetch(&order, download) {
            // A URL may hold a password.
            let name = if order.shares { &download.source } else { &download.file };
            let _closed = io::stderr()
                .write_all(format!("{name}: {}\n", starling_api::text::chain(&*error)).as_bytes());
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
}

fn fetch(order: &FetchOrder, download: &Download) -> Outcome {
    let path = Path::new(&download.file);
    path.parent().into_iter().try_for_each(fs::create_dir_all)?;
    let (progress, watched) = mpsc::sync_channel(1);
    let mut sink = Watched { file: replace(path)?, progress };
    let (source, ca_bundle) = (download.source.clone(), order.ca_bundle.clone());
    let transfer = std::thread::Builder::new()
        .spawn(move || copy(&source, ca_bundle.as_deref(), &mut sink))?;
    loop {
        match watched.recv_timeout(STALL_MAX) {
            Ok(()) => {}
            Err(mpsc::RecvTimeoutError::Disconnected) => break,
            Err(mpsc::RecvTimeoutError::Timeout) => {
                return Err(format!("nothing arrived for {} s", STALL_MAX.as_secs()).into());
            }
        }
    }
    transfer.join().unwrap_or_else(|_panic| Err("the transfer failed".into()))?;
    if order.shares {
        fs::set_permissions(".", Permissions::from_mode(0o755))?;
    }
    treat(path, download.treatment)
}

/// A restarted app finds the files of its last start.
fn replace(path: &Path) -> io::Result<File> {
    let _absent = fs::remove_file(path);
    File::create_new(path)
}

/// A file that reports each write.
struct Watched {
    file: File,
    progress: mpsc::SyncSender<()>,
}

impl Watched {
    fn fill(&mut self, mut from: impl Read) -> Outcome {
        let mut chunk = vec![0; CHUNK_BYTES];
        while let length @ 1.. = from.read(&mut chunk)? {
            self.append(&chunk[..length])?;
        }
        Ok(())
    }

    fn append(&mut self, chunk: &[u8]) -> Outcome {
        self.file.write_all(chunk)?;
        let _reported_already = self.progress.try_send(());
        Ok(())
    }
}

fn copy(source: &str, ca_bundle: Option<&Path>, sink: &mut Watched) -> Outcome {
    if source.starts_with('/') {
        let found = fs::metadata(source)?;
        if !found.is_file() {
            return Err("it is not a regular file".into());
        }
        sink.file.set_permissions(Permissions::from_mode(
            0o644 | (found.permissions().mode() & 0o111),
        ))?;
        return sink.fill(File::open(source)?);
    }
    let url = Url::parse(source)?;
    if url.scheme() != "ftp" {
        return download(&http_client(ca_bundle)?, url, None, |chunk| sink.append(chunk));
    }
    let decode =
        |text: &str| percent_encoding::percent_decode_str(text).decode_utf8_lossy().into_owned();
    let (user, password) = match url.username() {
        "" => ("anonymous".to_owned(), "starling@".to_owned()),
        user => (decode(user), decode(url.password().unwrap_or_default())),
    };
    let mut server = suppaftp::FtpStream::connect(&url.socket_addrs(|| None)?[..])?;
    server.login(user, password)?;
    server.set_passive_nat_workaround(true);
    server.transfer_type(suppaftp::types::FileType::Binary)?;
    server.retr(&decode(url.path().trim_start_matches('/')), |data| Ok(sink.fill(data)))?
}

/// It trusts the authorities of the node and of the image, and uses the task's proxy variables.
pub(crate) fn http_client(ca_bundle: Option<&Path>) -> Outcome<Client> {
    let mut trust = Trust::host();
    trust.add_valid(rustls_native_certs::load_certs_from_paths(ca_bundle, None).certs);
    let mut proxies = Proxies::default().or_environment();
    // A scheme without its own variable uses any HTTP proxy that is set.
    let all = ["ALL_PROXY", "all_proxy"].into_iter().filter_map(|name| std::env::var(name).ok());
    let fallback = all
        .chain(proxies.https_proxy.clone())
        .chain(proxies.http_proxy.clone())
        .find(|proxy| !proxy.is_empty() && !proxy.starts_with("socks"));
    proxies.http_proxy = proxies.http_proxy.or_else(|| fallback.clone());
    proxies.https_proxy = proxies.https_proxy.or(fallback);
    Ok(Client::new(trust.client_config()?, proxies))
}

/// Passes the body of a successful GET to `write`. Blocks, so an async task must not call it.
pub(crate) fn download(
    client: &Client,
    url: Url,
    within: Option<Duration>,
    mut write: impl FnMut(&[u8]) -> Outcome,
) -> Outcome {
    let transfer = async {
        let mut response = client.get(url).await?;
        if !response.status().is_success() {
            return Outcome::<()>::Err(format!("HTTP status {}", response.status()).into());
        }
        while let Some(chunk) = response.chunk().await.map_err(|error| error.without_url())? {
            write(&chunk)?;
        }
        Ok(())
    };
    let limit = within.unwrap_or(Duration::MAX);
    let executor = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let outcome = executor.block_on(async { tokio::time::timeout(limit, transfer).await });
    // A name lookup that hangs cannot be cancelled.
    executor.shutdown_background();
    outcome.map_err(|_elapsed| format!("the download took over {} s", limit.as_secs()))?
}

fn treat(path: &Path, treatment: Treatment) -> Outcome {
    let mut file = BufReader::new(File::open(path)?);
    match treatment {
        Treatment::Keep => {}
        Treatment::Executable => fs::set_permissions(path, Permissions::from_mode(0o755))?,
        Treatment::Zip => zip::ZipArchive::new(file)?.extract(".")?,
        Treatment::Gunzip => {
            io::copy(&mut MultiGzDecoder::new(file), &mut replace(&path.with_extension(""))?)?;
            fs::remove_file(path)?;
        }
        Treatment::Tar => {
            let plain: Box<dyn Read> = match file.fill_buf()? {
                [0x1f, 0x8b, ..] => Box::new(MultiGzDecoder::new(file)),
                [b'B', b'Z', b'h', ..] => Box::new(bzip2::bufread::MultiBzDecoder::new(file)),
                [0xfd, b'7', b'z', ..] => Box::new(lzma_rust2::XzReader::new(file, true)),
                _ => Box::new(file),
            };
            tar::Archive::new(plain).unpack(".")?;
        }
    }
    Ok(())
}
