import module java.base;
import org.apache.kafka.server.log.remote.storage.*;

/** A folder as Kafka's remote tier. While it contains the file "slow", reads outlast remote.fetch.max.wait.ms. */
public class FolderTier implements RemoteStorageManager {
    private static final long SLOW_MS = 700;
    private Path folder;

    public void configure(Map<String, ?> settings) {
        folder = Path.of((String) settings.get("folder"));
    }

    private Path file(RemoteLogSegmentMetadata segment, Object kind) {
        return folder.resolve(segment.remoteLogSegmentId().id() + "." + kind);
    }

    public Optional<RemoteLogSegmentMetadata.CustomMetadata> copyLogSegmentData(
            RemoteLogSegmentMetadata segment, LogSegmentData data) throws RemoteStorageException {
        try {
            Files.copy(data.logSegment(), file(segment, "log"));
            Files.copy(data.offsetIndex(), file(segment, IndexType.OFFSET));
            Files.copy(data.timeIndex(), file(segment, IndexType.TIMESTAMP));
            return Optional.empty();
        } catch (IOException error) {
            throw new RemoteStorageException(error);
        }
    }

    public InputStream fetchLogSegment(RemoteLogSegmentMetadata segment, int start) throws RemoteStorageException {
        try {
            Thread.sleep(Files.exists(folder.resolve("slow")) ? SLOW_MS : 0);
            InputStream stream = Files.newInputStream(file(segment, "log"));
            stream.skipNBytes(start);
            return stream;
        } catch (IOException | InterruptedException error) {
            throw new RemoteStorageException(error);
        }
    }

    public InputStream fetchLogSegment(RemoteLogSegmentMetadata segment, int start, int end) throws RemoteStorageException {
        return fetchLogSegment(segment, start);
    }

    public InputStream fetchIndex(RemoteLogSegmentMetadata segment, IndexType kind) throws RemoteStorageException {
        try {
            return Files.newInputStream(file(segment, kind));
        } catch (IOException error) {
            throw new RemoteResourceNotFoundException(error);
        }
    }

    public void deleteLogSegmentData(RemoteLogSegmentMetadata segment) {}

    public void close() {}
}
